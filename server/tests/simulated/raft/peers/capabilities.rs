//! The envelope, and the exchange of capabilities.

use leasehold_protocol::peer::envelope::{self, CAPABILITIES};

use super::*;

async fn send_envelope(from: &Node, body: Vec<u8>) -> Result<Vec<u8>, ErrorCode> {
    let peers = from.peers.clone();
    let call =
        async move { peers.call(NodeId(2), Class::Forward, peer::ENVELOPE, &body, PATIENCE).await };
    let answer = SimWorld::current().spawn_in(from.domain, call).await.expect("it lives");
    answer.map_err(|error| match error {
        PeerError::Refused { code, .. } => code,
        other => panic!("{other}"),
    })
}

#[test]
fn a_node_without_a_cluster_tells_its_capabilities() {
    run(1, async {
        let net = net();
        let one = start(&net, identity(1), &addr(1));
        let _four = start(&net, Identity { cluster: ClusterId::UNKNOWN, ..identity(4) }, "new:1");
        let peers = one.peers.clone();
        let query = async move {
            peers.ask_at(NodeId(4), "new:1", peer::BIRTH_QUERY, b"who", PATIENCE).await
        };
        let answer = SimWorld::current().spawn_in(one.domain, query).await.expect("it lives");
        assert_eq!(answer, Ok(b"who".to_vec()));
    });
}

#[test]
fn a_later_release_s_envelopes_cost_no_connection() {
    run(2, async {
        let (_net, one, two) = pair();
        let wrapped = |subkind| {
            let mut body = Vec::new();
            envelope::wrap(subkind, &Capabilities(u64::MAX), &mut body);
            body
        };
        let answer = send_envelope(&one, wrapped(CAPABILITIES)).await;
        assert_eq!(answer, Ok(codec::encode(&Capabilities::CURRENT)));
        assert_eq!(send_envelope(&one, wrapped(u16::MAX)).await, Err(ErrorCode::UNKNOWN_KIND));
        assert_eq!(send_envelope(&one, vec![0]).await, Err(ErrorCode::MALFORMED));
        assert_eq!(one.peers.connects(NodeId(2), Class::Forward), 1);
        assert!(two.echo.asked.borrow().is_empty());
    });
}

#[test]
fn a_node_that_lacks_a_capability_is_refused_on_one_connection() {
    run(3, async {
        let (_net, one, two) = pair();
        two.peers.capabilities.set(Capabilities(Capabilities::CURRENT.0 & !Capabilities::LOAD.0));
        for _ in 0..3 {
            assert_eq!(ask_as(&one, 2, Class::Forward, b"who").await, Err(PeerError::TooOld));
        }
        assert_eq!(one.peers.connects(NodeId(2), Class::Forward), 1);
    });
}
