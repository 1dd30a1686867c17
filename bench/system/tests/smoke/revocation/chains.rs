//! An error about a file with several certificates names the one that is wrong.

use std::process::Command;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::binary;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

use super::{Ca, NODE, Site, assert_has};

/// Returns an intermediate CA with these further settings.
fn intermediate(root: &Ca, change: fn(&mut CertificateParams)) -> Ca {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
    params.distinguished_name.push(DnType::CommonName, "issuing");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let pem = params.signed_by(&key, &root.issuer).expect("signed").pem();
    Ca { issuer: Issuer::new(params, key), pem }
}

#[test]
fn a_node_names_the_intermediate_ca_that_is_at_fault() {
    let site = Site::new();
    let faults: [(fn(&mut CertificateParams), _); 3] = [
        (
            |ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            "must serve for both servers and clients",
        ),
        (
            |ca| ca.not_after = date_time_ymd(2021, 3, 4),
            "has expired: it ended at 2021-03-04T00:00:00Z",
        ),
        (
            |ca| ca.not_before = date_time_ymd(2999, 3, 4),
            "is not valid yet: it begins at 2999-03-04",
        ),
    ];
    for (fault, why) in faults {
        let ca = intermediate(&site.ca, fault);
        site.install("node", &(ca.issue(NODE) + &ca.pem));
        let refusal = site.check(2);
        assert_has(&refusal, &format!("certificate 2 of 2 (\"CN=issuing\") {why}"));
        assert!(!refusal.contains("create-node"), "{refusal}");
    }
    site.install("node", &intermediate(&site.ca, |_| {}).issue(NODE));
    assert_has(&site.check(2), "its chain ends at \"CN=issuing\"");
}

#[test]
fn every_program_says_that_its_own_certificate_must_come_first() {
    let site = Site::new();
    let ca = intermediate(&site.ca, |_| {});
    site.install("node", &(ca.issue(NODE) + &ca.pem));
    site.check(0);
    site.install("node", &format!("{}{}{}", site.ca.pem, ca.pem, ca.issue(NODE)));
    let refusal_of = |program, line: &str| {
        let mut command = Command::new(binary(program).expect("it is built"));
        command.args(line.split(' ')).current_dir(site.keys.path("")).run().text()
    };
    let refusals = [
        site.check(2),
        refusal_of(
            "leasehold",
            "whoami --endpoints 127.0.0.1:1 --ca ca.pem --cert node.pem --cert-key node-key.pem",
        ),
        refusal_of(
            "leasehold-grpc",
            "--endpoints 127.0.0.1:1 --listen 127.0.0.1:0 --tls-cert node.pem --tls-key node-key.pem",
        ),
    ];
    for refusal in refusals {
        assert_has(&refusal, "node.pem: the key belongs to certificate 3 of 3; put that one first");
        assert!(!refusal.contains("not the key") && !refusal.contains("tls-key:"), "{refusal}");
    }
}
