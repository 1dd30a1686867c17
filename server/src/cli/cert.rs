//! `leaseholdd cert`: makes the certificates, keys and the secret of a cluster.
//!
//! A cluster has a CA of its own: public ones no longer issue certificates for clients. No key is ever
//! overwritten, and only a node's key is readable by more than its owner. The CA's key is needed on no node.

pub(super) mod key;
mod ledger;
mod revoked;
mod show;

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgMatches, Args as _};
use leasehold_input::pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use x509_parser::time::ASN1Time;

pub use self::key::KeyType;
pub(super) use self::ledger::{Certificate, LEDGER, Ledger, adopt, record};
pub(super) use self::revoked::Revoked;
use self::show::show;
use super::init::{Applying, set_mode};
use super::{Failure, path_parser};
use crate::config;
use crate::env::Clock;
use crate::rt::clock::OsClock;
use crate::tls::{NODE_SUBJECT, node_names};

const DAY: Duration = Duration::from_hours(24);
/// A certificate is valid from this long before it is made, for machines whose clocks are behind.
const CLOCK_MARGIN: Duration = DAY;
/// How long a CA is valid.
const CA_LIFE: Duration = Duration::from_hours(24 * 3650);
/// How long the certificates of nodes and clients are valid.
const LIFE: Duration = Duration::from_hours(24 * 1825);

const CA: &str = "ca";
const NODE: &str = "node";
pub(super) const GATEWAY: &str = "gateway";
/// The file with the revocation list.
pub(super) const CRL: &str = "crl.pem";
/// Root copies a node's key to its host, where the service reads it by its group.
pub(super) const NODE_KEY_MODE: u32 = 0o640;
/// The file with the cluster secret.
pub(super) const SECRET: &str = "secret";

/// What to make or to show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A CA.
    Ca(PathBuf, Option<KeyType>),
    /// A certificate for nodes of this cluster.
    Node(PathBuf, String),
    /// A certificate for the client of this name.
    Client(PathBuf, String),
    /// A certificate for gateways on these hosts.
    Gateway(PathBuf, Vec<String>),
    /// A revocation list that also has the certificate with this file name or serial number.
    Revoke(PathBuf, PathBuf, Applying),
    /// A cluster secret.
    Secret(PathBuf),
    /// The contents of a file.
    Show(PathBuf),
}

pub(super) fn command() -> clap::Command {
    let dir = Arg::new("dir")
        .long("dir")
        .value_name("DIR")
        .default_value(".")
        .value_parser(path_parser())
        .help("Directory of the files; it is created if necessary");
    let key_type = Arg::new("key-type")
        .long("key-type")
        .value_name("TYPE")
        .value_parser(clap::value_parser!(KeyType))
        .ignore_case(true)
        .help(key::HELP);
    let cluster = Arg::new("cluster")
        .long("cluster")
        .value_name("NAME")
        .default_value("leasehold")
        .value_parser(config::name)
        .help("The cluster's name, as in the nodes' configuration");
    let client = Arg::new("name")
        .value_name("NAME")
        .required(true)
        .value_parser(config::name)
        .help("The client's name");
    let file = Arg::new("file")
        .value_name("FILE")
        .required(true)
        .value_parser(path_parser())
        .help("A file with certificates or revocation lists");
    let hosts = Arg::new("hosts")
        .value_name("HOST")
        .required(true)
        .num_args(1..)
        .value_parser(gateway_host)
        .help("The names or IP addresses at which callers reach the gateway");
    let revoke = [
        dir.clone().help("The directory that `init` wrote, or that of a CA"),
        file.clone().help("The certificate's file, or its serial number"),
    ];
    let verb = |name: &'static str, about: &'static str| clap::Command::new(name).about(about);
    clap::Command::new("cert")
        .about("Create certificates, keys and the cluster secret")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            verb("create-ca", "Create a CA as ca.pem and ca-key.pem; keep the key off the nodes")
                .args([&dir, &key_type]),
            verb("create-node", "Create node.pem and node-key.pem, which all nodes may share")
                .args([&dir, &cluster]),
            verb("create-client", "Create NAME.pem and NAME-key.pem for a client")
                .args([&dir, &client]),
            verb("create-gateway", "Create gateway.pem and gateway-key.pem for a gRPC gateway")
                .args([&dir, &hosts]),
            Applying::augment_args(clap::Command::new("revoke").args(revoke))
                .about("Revoke one certificate in the running cluster, and in crl.pem"),
            verb("secret", "Create the file `secret`, which all nodes share").arg(&dir),
            verb("show", "Describe the certificates or revocation lists in a file").arg(file),
        ])
}

pub(super) fn request(matches: &ArgMatches) -> Request {
    let (verb, matches) = matches.subcommand().expect("a subcommand is required");
    let path = |name: &str| matches.get_one::<PathBuf>(name).expect("it is given").clone();
    let text = |name: &str| matches.get_one::<String>(name).expect("it is given").clone();
    match verb {
        "create-ca" => Request::Ca(path("dir"), matches.get_one("key-type").copied()),
        "create-node" => Request::Node(path("dir"), text("cluster")),
        "create-client" => Request::Client(path("dir"), text("name")),
        "create-gateway" => {
            let hosts = matches.get_many::<String>("hosts").expect("they are given");
            Request::Gateway(path("dir"), hosts.cloned().collect())
        }
        "revoke" => Request::Revoke(path("dir"), path("file"), super::derived(matches)),
        "secret" => Request::Secret(path("dir")),
        _ => Request::Show(path("file")),
    }
}

/// Returns what to print.
pub fn run(request: &Request) -> Result<String, Failure> {
    let text = match request {
        Request::Ca(dir, key_type) => show(&create_ca(dir, *key_type)?),
        Request::Node(dir, cluster) => show(&create_node(dir, cluster)?),
        Request::Client(dir, name) => show(&create_client(dir, name)?),
        Request::Gateway(dir, hosts) => show(&create(dir, GATEWAY, || issue_gateway(dir, hosts))?),
        Request::Revoke(dir, which, applying) => {
            return super::init::revoke::named(dir, which, applying);
        }
        Request::Secret(dir) => create_secret(dir).map(|path| format!("{}\n", path.display())),
        Request::Show(file) => show(file),
    };
    Ok(text?)
}

pub(super) fn create_ca(dir: &Path, key_type: Option<KeyType>) -> Result<PathBuf, String> {
    // With a name of its own, a certificate of another cluster's CA is recognised as that.
    let name = format!("Leasehold CA {}", super::hex(&super::random::<4>()));
    let mut params = params(&name, CA_LIFE);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = key::generate(key_type)?;
    let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
    let pair = Pair { certificate: certificate.pem(), key: key.serialize_pem() };
    let path = pair.write(dir, CA)?;
    record(dir, &pair.certificate)?;
    if !dir.join(CRL).exists() {
        write_new(&dir.join(CRL), &Revoked::new(&Ledger::read(dir)?).sign(dir)?, 0o644)?;
    }
    Ok(path)
}

/// The certificate serves for both sides: nodes connect to each other.
pub(super) fn create_node(dir: &Path, cluster: &str) -> Result<PathBuf, String> {
    create(dir, NODE, || issue_node(dir, cluster, None))
}

/// Fails if no node would accept a certificate for a cluster of this name.
pub(super) fn check_cluster_name(cluster: &str) -> Result<(), String> {
    let [_, name] = node_names(cluster);
    let wrong = format!("--cluster {cluster}: certificates cannot have the name {name}");
    rustls::pki_types::DnsName::try_from(name).map(drop).map_err(|_| wrong)
}

/// The id serves only to revoke a node's certificates.
fn node_subject(id: Option<u64>) -> String {
    id.map_or_else(|| NODE_SUBJECT.to_owned(), |id| format!("{NODE_SUBJECT} {id}"))
}

pub(super) fn issue_node(ca: &Path, cluster: &str, id: Option<u64>) -> Result<Pair, String> {
    let mut params = params(&node_subject(id), LIFE);
    for name in node_names(cluster) {
        let name = name.try_into().map_err(|_| format!("{cluster:?} is not ASCII"))?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    issue(ca, &params)
}

pub(super) fn create_client(dir: &Path, name: &str) -> Result<PathBuf, String> {
    create(dir, name, || recorded(dir, sign_client(dir, name)?))
}

/// The caller must `record` the certificate before anybody can have it.
pub(super) fn sign_client(ca: &Path, name: &str) -> Result<Pair, String> {
    let mut params = params("Leasehold client", LIFE);
    let uri =
        format!("leasehold:{name}").try_into().map_err(|_| format!("{name:?} is not ASCII"))?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(ca, &params)
}

/// Parses a gateway's host. With a node's name, a gateway could pose as a node.
pub(super) fn gateway_host(text: &str) -> Result<String, String> {
    let host = text.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    if rustls::pki_types::ServerName::try_from(host.as_str()).is_err() {
        return Err("expected a host name or an IP address, without a port".to_owned());
    }
    if host.starts_with("node.") && host.rsplit('.').next() == Some("leasehold") {
        return Err("that name is reserved for nodes".to_owned());
    }
    Ok(host)
}

pub(super) fn issue_gateway(ca: &Path, hosts: &[String]) -> Result<Pair, String> {
    let mut params = params("Leasehold gateway", LIFE);
    let named = CertificateParams::new(hosts).map_err(|error| error.to_string())?;
    params.subject_alt_names = named.subject_alt_names;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    issue(ca, &params)
}

pub(super) fn create_secret(dir: &Path) -> Result<PathBuf, String> {
    let path = dir.join(SECRET);
    write_new(&path, &random_secret(), 0o600).map(|()| path)
}

/// Returns a line of 256 random bits.
pub(super) fn random_secret() -> String {
    super::hex(&super::random::<32>()) + "\n"
}

pub(super) fn now() -> ASN1Time {
    ASN1Time::new(rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(OsClock.wall_ms() / 1000))
}

/// Returns a time in RFC 3339 that separates the starts of the certificates issued so far from those
/// of all later ones. Certificates count whole seconds, so this waits for the next second.
pub(super) fn cut_off() -> String {
    std::thread::sleep(Duration::from_millis(1001 - OsClock.wall_ms() % 1000));
    time_text(now().timestamp() - CLOCK_MARGIN.as_secs().cast_signed())
}

/// Returns a Unix time in RFC 3339.
pub(super) fn time_text(seconds: i64) -> String {
    let time = ASN1Time::from_timestamp(seconds).unwrap_or_else(|_| now()).to_datetime();
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}

fn params(name: &str, life: Duration) -> CertificateParams {
    let now = now().to_datetime();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = now - CLOCK_MARGIN;
    params.not_after = now + life;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    params
}

/// Signs a certificate for a new key, and records the certificate before anybody can have it.
fn issue(ca: &Path, params: &CertificateParams) -> Result<Pair, String> {
    recorded(ca, sign(ca, params)?)
}

fn recorded(ca: &Path, pair: Pair) -> Result<Pair, String> {
    record(ca, &pair.certificate).map(|()| pair)
}

fn sign(ca: &Path, params: &CertificateParams) -> Result<Pair, String> {
    let issuer = read_ca(ca)?;
    let key = key::like(issuer.key())?;
    let certificate = params.signed_by(&key, &issuer).map_err(|error| error.to_string())?.pem();
    Ok(Pair { certificate, key: key.serialize_pem() })
}

/// Issues and writes a certificate, unless its files exist.
fn create(
    dir: &Path,
    name: &str,
    issue: impl FnOnce() -> Result<Pair, String>,
) -> Result<PathBuf, String> {
    match pair(dir, name).iter().find(|path| path.exists()) {
        Some(path) => Err(exists(path)),
        None => issue()?.write(dir, name),
    }
}

fn read_ca(dir: &Path) -> Result<Issuer<'static, KeyPair>, String> {
    let [certificate_path, key_path] = pair(dir, CA);
    let unread = |path: &Path, why| {
        let hint = if path.exists() { "" } else { "; `leaseholdd cert create-ca` makes a CA" };
        format!("{}: {why}{hint}", path.display())
    };
    let read = pem::certificates(&certificate_path).map_err(|why| unread(&certificate_path, why));
    let der = read?.swap_remove(0);
    let key = pem::private_key(&key_path).map_err(|why| unread(&key_path, why))?;
    let key = KeyPair::try_from(&key)
        .map_err(|_| format!("{}: the key is damaged or not supported", key_path.display()))?;
    let wrong =
        |error| format!("{}: the certificate is damaged: {error}", certificate_path.display());
    let (_, parsed) =
        x509_parser::parse_x509_certificate(&der).map_err(|e| wrong(e.to_string()))?;
    if parsed.public_key().subject_public_key.data != key.public_key_raw() {
        let (key, certificate) = (key_path.display(), certificate_path.display());
        return Err(format!("{key}: it is not the key of {certificate}"));
    }
    Issuer::from_ca_cert_der(&der, key).map_err(|error| wrong(error.to_string()))
}

fn pair(dir: &Path, name: &str) -> [PathBuf; 2] {
    [dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem"))]
}

/// A certificate and its key, in PEM format.
pub(super) struct Pair {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl Pair {
    /// Writes `NAME.pem` and `NAME-key.pem`. Returns the path of the certificate.
    pub(super) fn write(&self, dir: &Path, name: &str) -> Result<PathBuf, String> {
        let [certificate_path, key_path] = pair(dir, name);
        if certificate_path.exists() {
            return Err(exists(&certificate_path));
        }
        write_new(&key_path, &self.key, 0o600)?;
        if name == NODE {
            set_mode(&key_path, NODE_KEY_MODE)?;
        }
        write_new(&certificate_path, &self.certificate, 0o644)?;
        Ok(certificate_path)
    }
}

fn exists(path: &Path) -> String {
    format!("{}: the file exists; remove it first, or give another --dir", path.display())
}

/// Writes a file that does not exist, and makes its directory if that does not exist either.
pub(super) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let written = || {
        std::fs::create_dir_all(path.parent().unwrap_or(path))?;
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
        file?.write_all(text.as_bytes())
    };
    written().map_err(|error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => exists(path),
        _ => format!("{}: {error}", path.display()),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::tls::{Files, Tls};

    fn files(dir: &Path) -> Files {
        let [cert, key] = pair(dir, NODE);
        Files { ca: dir.join("ca.pem"), cert, key, crl: None }
    }

    #[test]
    fn a_node_accepts_what_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let dir = &dir.path().join("new");
        assert!(create_node(dir, "prod").unwrap_err().contains("create-ca"));
        let ca = run(&Request::Ca(dir.to_owned(), None)).unwrap();
        assert!(ca.contains("CN=Leasehold CA"), "{ca}");
        let node = run(&Request::Node(dir.to_owned(), "prod".to_owned())).unwrap();
        assert!(node.contains("names:   node.leasehold, node.prod.leasehold"), "{node}");
        Tls::open(&files(dir), "prod", false).unwrap();
        let client = run(&Request::Client(dir.to_owned(), "billing".to_owned())).unwrap();
        assert!(client.contains("leasehold:billing"), "{client}");
        let secret = create_secret(dir).unwrap();
        for (private, expected) in [
            ("ca-key.pem", 0o600),
            ("node-key.pem", 0o640),
            ("billing-key.pem", 0o600),
            ("secret", 0o600),
        ] {
            let mode = std::fs::metadata(dir.join(private)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, expected, "{private}");
        }
        assert!(std::fs::read_to_string(secret).unwrap().len() > 64);
    }

    #[test]
    fn certificates_have_the_key_type_of_their_ca() {
        use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
        for (key_type, algorithm) in [
            (None, &PKCS_ECDSA_P384_SHA384),
            (Some(KeyType::P384), &PKCS_ECDSA_P384_SHA384),
            (Some(KeyType::P256), &PKCS_ECDSA_P256_SHA256),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            create_ca(dir, key_type).unwrap();
            create_node(dir, "prod").unwrap();
            create_client(dir, "billing").unwrap();
            run(&Request::Gateway(dir.to_owned(), vec!["localhost".to_owned()])).unwrap();
            for name in [CA, NODE, "billing", GATEWAY] {
                let key = std::fs::read_to_string(&pair(dir, name)[1]).unwrap();
                assert_eq!(KeyPair::from_pem(&key).unwrap().algorithm(), algorithm, "{name}");
            }
            Tls::open(&files(dir), "prod", false).unwrap();
        }
    }

    #[test]
    fn nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        create_ca(dir, None).unwrap();
        create_node(dir, "a").unwrap();
        create_secret(dir).unwrap();
        let before = std::fs::read(dir.join("ca-key.pem")).unwrap();
        for again in [
            create_ca(dir, None),
            create_node(dir, "b"),
            create_client(dir, "ca"),
            create_secret(dir),
        ] {
            assert!(again.unwrap_err().contains("the file exists"));
        }
        assert_eq!(std::fs::read(dir.join("ca-key.pem")).unwrap(), before);
    }

    #[test]
    fn the_key_of_another_ca_is_refused() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_ca(one.path(), None).unwrap();
        create_ca(other.path(), None).unwrap();
        std::fs::copy(other.path().join("ca-key.pem"), one.path().join("ca-key.pem")).unwrap();
        let error = create_node(one.path(), "a").unwrap_err();
        assert!(error.contains("is not the key of"), "{error}");
    }
}
