//! Revocation lists as other CAs write them: of intermediate CAs, in parts, and in other encodings.

use std::process::Command;

use leasehold_harness::command::Run as _;
use leasehold_harness::process;
use rcgen::string::PrintableString;
use rcgen::{
    CertificateParams, CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, DnType,
    DnValue, Issuer, KeyPair,
};

use super::{Ca, LEAKED, NODE, OTHER, Site, list_params, reload};

impl Ca {
    fn part(&self, name: &str, scope: Option<CrlScope>, number: u64, serials: &[u64]) -> String {
        let distribution_point =
            CrlDistributionPoint { uris: vec![format!("http://ca.test/{name}")] };
        let mut params = list_params(2999, number, serials);
        params.issuing_distribution_point =
            Some(CrlIssuingDistributionPoint { distribution_point, scope });
        params.signed_by(&self.issuer).expect("signed").pem().expect("encoded")
    }
}

#[test]
#[ignore = "slow"]
fn slow_no_change_of_scope_or_of_an_intermediate_ca_revives_a_certificate() {
    let (_slot, site) = (process::beside_others(), Site::new());
    let [first, second] = [(); 2].map(|()| Ca::below(Some(&site.ca)));
    for (name, serial) in [("node", NODE), ("leaked", LEAKED), ("tests", OTHER)] {
        site.install(name, &(first.issue(serial) + &first.pem));
    }
    site.publish(first.list(1, &[LEAKED]));
    let mut cluster = site.start(1, None);
    site.publish(first.part("all", Some(CrlScope::CaCertsOnly), 2, &[]));
    reload(&mut cluster, 1, "about other certificates than the one in use");
    site.publish(first.part("1", None, 5, &[LEAKED]) + &first.part("2", None, 5, &[]));
    reload(&mut cluster, 1, "were replaced");
    site.publish(first.part("1", None, 4, &[]) + &first.part("2", None, 6, &[]));
    reload(&mut cluster, 1, "older than the one in use");

    site.install("node", &(second.issue(NODE) + &second.pem));
    site.publish(second.list(1, &[]));
    reload(&mut cluster, 1, "add it to tls-ca and keep its list");
    site.assert_revoked(&cluster);
    site.write("ca.pem", site.ca.pem.clone() + &first.pem);
    site.publish(second.list(1, &[]) + &first.list(7, &[LEAKED]));
    reload(&mut cluster, 1, "were replaced");
    site.assert_revoked(&cluster);
}

/// cfssl writes bare base64, and encodes the CA's name as a `PrintableString` whatever the CA does.
#[test]
fn a_list_in_the_style_of_cfssl_is_enforced() {
    let site = Site::new();
    let mut params = CertificateParams::default();
    let name = DnValue::PrintableString(PrintableString::try_from("ca").unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::from_pem(&site.ca.issuer.key().serialize_pem()).unwrap();
    let list = list_params(2999, 1, &[NODE]).signed_by(&Issuer::new(params, key)).unwrap();
    let pem = list.pem().unwrap();
    site.publish(pem.lines().filter(|line| !line.starts_with('-')).collect::<String>() + "\n");
    super::assert_has(&site.check(2), "the certificate is revoked in tls-crl");
}

#[test]
fn a_ca_with_a_p521_or_ml_dsa_key_can_revoke() {
    for algorithm in [&rcgen::PKCS_ECDSA_P521_SHA512, &rcgen::PKCS_ML_DSA_65] {
        let new_ca = || Ca::with_key(KeyPair::generate_for(algorithm).unwrap(), None);
        let site = Site::of(new_ca());
        site.publish(new_ca().list(1, &[LEAKED]));
        super::assert_has(&site.check(2), "is not signed by a CA of tls-ca");

        site.write("ca-key.pem", site.ca.issuer.key().serialize_pem());
        site.publish_as("crl.pem", site.ca.list(1, &[]));
        let mut revoke = Command::new(process::binary("leaseholdd").unwrap());
        revoke.args(["cert", "revoke", "leaked.pem", "--no-apply", "--dir", "."]);
        revoke.current_dir(site.keys.path(".")).succeeds();
        site.assert_revoked(&site.start(1, None));
    }
}
