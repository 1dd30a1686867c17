//! Identities, and the settings that the gateway refuses.

use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use leasehold_grpc::{AcquireRequest, CampaignRequest, ListRequest, ObserveRequest, RenewRequest};
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::key_exchange::{POST_QUANTUM, groups};
use leasehold_harness::keys::Keys;
use leasehold_harness::process::binary;
use rustix::process::Signal;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, crypto};
use tonic::Code;

use crate::rig::{Caller, Rig, eventually, lock, millis, refusal, try_lock};
use crate::streams::{prefix, watch};

pub(crate) const RED: &str = "the-access-token-of-the-red-tenant";
const BLUE: &str = "the-access-token-of-the-blue-tenant";

/// Starts an encrypted node with two tenants. Returns also the arguments that a gateway needs.
pub(crate) fn tenants() -> (Cluster, Keys, String) {
    let mut spec = Spec { nodes: 1, ..Spec::default() }.secure().expect("keys");
    for (name, token) in [("red", RED), ("blue", BLUE)] {
        let rules = format!(
            "\n[{name}]\nlock = ['{name}/*']\nlocks = 2\ntoken-sha256 = '{}'",
            token_hash(token)
        );
        spec.permissions.get_or_insert_default().push_str(&rules);
    }
    let keys = spec.keys.clone().expect("it is secure");
    let ca = format!("--ca={}", keys.path("ca.pem").display());
    (Cluster::start(spec).expect("a cluster"), keys, ca)
}

#[tokio::test]
async fn each_caller_has_the_rights_of_its_token() {
    let (mut cluster, _keys, ca) = tenants();
    let gateway = Gateway::start(&cluster, &[&ca, "--max-tokens=2"]).expect("a gateway");
    let nobody = Caller::at(gateway.address);
    nobody.with(RED).get("red/k").await.expect("its key");
    assert!(!cluster.log(1).contains("turned_away"), "the gateway's start is no refusal");
    let (red, blue) = (nobody.with(RED), nobody.with(BLUE));
    let request =
        AcquireRequest { request_id: "an id that both tenants use".into(), ..lock("red/k") };
    let grant = red.acquire(request.clone()).await.expect("its key");
    assert!(red.get("red/k").await.unwrap().holders[0].label.starts_with("red/leasehold-grpc@"));
    let campaign = CampaignRequest { name: "red/k".into(), ..CampaignRequest::default() };
    let list = ListRequest { prefix: "red/".into(), ..ListRequest::default() };
    let observed = blue.locks().observe(blue.signed(ObserveRequest { name: "red/k".into() })).await;
    for refused in [
        refusal(blue.acquire(request).await),
        refusal(blue.get("red/k").await),
        refusal(blue.locks().campaign(blue.signed(campaign)).await),
        refusal(blue.locks().list(blue.signed(list)).await),
        refusal(watch(&blue, prefix("red/")).await),
        refusal(observed.expect("a stream").get_mut().message().await),
    ] {
        assert_eq!(refused, (Code::PermissionDenied, "permission_denied".to_owned()));
    }
    for stranger in [nobody.with("invented"), nobody.with("x".repeat(2_000).leak()), nobody] {
        assert_eq!(refusal(stranger.get("red/k").await).0, Code::Unauthenticated);
        assert_eq!(refusal(stranger.release(&grant.handle).await).0, Code::Unauthenticated);
    }
    blue.acquire(lock("blue/1")).await.expect("its key");
    blue.acquire(lock("blue/2")).await.expect("within its quota");
    let third = blue.acquire(AcquireRequest { wait: millis(1_000), ..lock("blue/3") }).await;
    assert_eq!(refusal(third), (Code::ResourceExhausted, "quota_reached".to_owned()));
    red.renew(&grant.handle).await.expect("still held");
    let is_refusal = |line: &str| line.contains("blue") && line.contains("red/k");
    eventually("the refusal is logged", async || cluster.log(1).lines().any(is_refusal)).await;
    cluster.write_permissions("").expect("written");
    cluster.signal(1, Signal::HUP).expect("it runs");
    let revoked =
        async || red.renew(&grant.handle).await.is_err_and(|it| it.code() == Code::Unauthenticated);
    eventually("a renewal says that the token is revoked", revoked).await;
    assert!(!gateway.log().contains(RED) && !gateway.log().contains("invented"));
}

#[tokio::test]
async fn a_revoked_token_ends_its_calls_and_its_client() {
    let (mut cluster, _keys, ca) = tenants();
    let own = cluster.path().join("token");
    std::fs::write(&own, BLUE).expect("written");
    let arguments = [&ca, "--access-token-file", own.to_str().unwrap()];
    let mut gateway = Gateway::start(&cluster, &arguments).expect("a gateway");
    let red = Caller::at(gateway.address).with(RED);
    let grant = red.acquire(lock("red/k")).await.expect("its key");
    let wait = red.queue(lock("red/k"), 1).await;

    // The gateway's own token stays valid, and may take the same key.
    let rules = format!("[blue]\nlock = ['red/*']\ntoken-sha256 = '{}'", token_hash(BLUE));
    cluster.write_permissions(&rules).expect("written");
    cluster.signal(1, Signal::HUP).expect("it runs");
    let revoked = (Code::Unauthenticated, "identity_refused".to_owned());
    assert_eq!(refusal(wait.await.expect("it ends")), revoked);
    let mut renewal = red.signed(RenewRequest { handle: grant.handle });
    // The library itself would give up after 10 s.
    renewal.set_timeout(Duration::from_secs(8));
    assert_eq!(refusal(red.locks().renew(renewal).await), revoked);
    let mut get = cluster.command_line().expect("it is built");
    get.env_remove("LEASEHOLD_CERT").env_remove("LEASEHOLD_CERT_KEY");
    get.args(["get", "red/k", "--json", "--access-token-file"]).arg(&own);
    until("the wait has left the queue", || get.run().text().contains(r#""waiters_total":0"#));
    gateway.wait_for("dropped a caller's client").expect("it is logged");
    assert_eq!(gateway.log().matches("access token").count(), 1, "{}", gateway.log());
}

#[tokio::test]
async fn the_identity_of_the_gateway_is_only_for_callers_without_a_token() {
    let (cluster, keys, ca) = tenants();
    let [_, (_, cert), (_, key)] = keys.variables();
    let own = [&ca, "--cert", cert.to_str().unwrap(), "--cert-key", key.to_str().unwrap()];
    let gateway = Gateway::start(&cluster, &own).expect("a gateway");
    let caller = Caller::at(gateway.address);
    assert_eq!(
        refusal(caller.with(BLUE).acquire(try_lock("red/k")).await).0,
        Code::PermissionDenied
    );
    assert_eq!(refusal(caller.with("invented").get("red/k").await).0, Code::Unauthenticated);
    caller.acquire(try_lock("red/k")).await.expect("the certificate may lock all keys");

    let unknown = cluster.secret_file().display().to_string();
    let stranger =
        Gateway::start(&cluster, &[&ca, "--access-token-file", &unknown]).expect("a gateway");
    let refused = Caller::at(stranger.address).get("red/k").await;
    assert_eq!(refusal(refused), (Code::FailedPrecondition, "identity_refused".to_owned()));

    let plain = Gateway::start(&cluster, &[]).expect("a gateway");
    let refused = Caller::at(plain.address).with(RED).get("red/k").await;
    assert_eq!(refusal(refused), (Code::FailedPrecondition, "tls_required".to_owned()));
}

#[test]
fn unsafe_or_unusable_settings_are_refused_at_the_start() {
    for (arguments, text) in [
        ("--listen 192.0.2.1:7450", "give --tls-cert and --tls-key, or pass --insecure"),
        (
            "--listen 192.0.2.1:7450 --tls-cert a --tls-key b --access-token-file c",
            "its own access token",
        ),
        ("--listen 7450", "cannot listen on 7450"),
        ("--tls-cert /no/cert --tls-key b", "/no/cert: No such file"),
        ("--ca /no/ca", "/no/ca: No such file"),
        ("--endpoints node", "endpoint \"node\""),
    ] {
        let mut gateway = Command::new(binary("leasehold-grpc").expect("built"));
        let output = gateway.args(arguments.split(' ')).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(text), "{arguments}: {output:?}");
    }
}

#[tokio::test]
async fn the_key_exchange_with_nodes_is_post_quantum() {
    let spec = Spec { nodes: 1, proxied_clients: true, ..Spec::default() }.secure().unwrap();
    let files = spec.keys.as_ref().unwrap().variables().map(|(_, path)| path.display().to_string());
    let [ca, cert, key] = files.each_ref().map(String::as_str);
    let cluster = Cluster::start(spec).unwrap();
    let proxy = cluster.links().client(1).unwrap();
    proxy.record();
    let gateway =
        Gateway::start(&cluster, &["--ca", ca, "--cert", cert, "--cert-key", key]).unwrap();
    Caller::at(gateway.address).get("k").await.unwrap();
    let groups = groups(proxy);
    assert!(!groups.is_empty() && groups.iter().all(|group| *group == POST_QUANTUM), "{groups:x?}");
}

#[tokio::test]
async fn a_caller_gets_the_best_key_exchange_that_it_supports() {
    use crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let path = file.path().to_str().unwrap();
    let rig = Rig::start(&["--tls-cert", path, "--tls-key", path]);
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    for (offered, best) in [
        (vec![X25519MLKEM768], X25519MLKEM768),
        (vec![X25519, X25519MLKEM768], X25519MLKEM768),
        (vec![X25519, SECP256R1, SECP384R1], SECP384R1),
        (vec![X25519], X25519),
    ] {
        let mut provider = crypto::aws_lc_rs::default_provider();
        provider.kx_groups = offered;
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let name = "localhost".try_into().unwrap();
        let mut session = ClientConnection::new(Arc::new(config), name).unwrap();
        session.complete_io(&mut TcpStream::connect(rig.gateway.address).unwrap()).unwrap();
        assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), best.name());
    }
}
