//! Whether peers would refuse this node's certificate at its next connection. Open connections do not
//! show that, because certificates are checked when a connection is made.

use leasehold_protocol::ids::NodeId;

use super::settings::ActiveSettings;

/// Begins the name of the `Setting` that a node publishes for each CA that it trusts. All have the
/// same value, so they never count as a difference between nodes.
pub const TRUSTED_CA: &str = "trusts ";

/// The facts about this node's certificate chain that decide whether peers accept it.
#[derive(Clone, Debug)]
pub struct OwnCredential {
    /// Whether the access policy revokes a certificate of the chain.
    pub is_revoked: bool,
    /// The first end of a validity in the chain, in Unix seconds.
    pub expires_s: i64,
    /// A peer accepts the chain if one of its settings has a name that begins with one of these.
    pub issuers: Vec<String>,
}

/// What a node knows about its own credential; nothing if it has no TLS.
#[derive(Debug, Default)]
pub(super) struct CredentialState {
    pub(super) own: Option<OwnCredential>,
    /// A peer that trusts none of the chain's issuers.
    distrusted_by: Option<NodeId>,
}

impl CredentialState {
    pub(super) fn compare<'a>(
        &mut self,
        peers: impl IntoIterator<Item = (NodeId, &'a ActiveSettings)>,
    ) {
        let Some(OwnCredential { issuers, .. }) = &self.own else { return };
        let distrusts = |settings: &ActiveSettings| {
            let names = settings.shared.iter().map(|setting| &setting.name);
            let mut trusted = names.filter(|name| name.starts_with(TRUSTED_CA)).peekable();
            // A peer without TLS, or of a release before 0.5.0, names no CA.
            trusted.peek().is_some()
                && !trusted.any(|ca| issuers.iter().any(|issuer| ca.starts_with(issuer)))
        };
        self.distrusted_by = peers.into_iter().find(|(_, it)| distrusts(it)).map(|(node, _)| node);
    }

    pub(super) fn problem(&self, now_s: i64) -> Option<String> {
        let own = self.own.as_ref()?;
        if own.is_revoked {
            Some("its certificate is revoked".to_owned())
        } else if own.expires_s < now_s {
            Some("its certificate has expired".to_owned())
        } else {
            self.distrusted_by
                .map(|node| format!("node {node} does not trust its certificate's CA"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::Setting;

    fn state(is_revoked: bool) -> CredentialState {
        let own = OwnCredential { is_revoked, expires_s: 100, issuers: vec!["trusts a/1".into()] };
        CredentialState { own: Some(own), distrusted_by: None }
    }

    #[test]
    fn a_revoked_or_expired_certificate_is_a_problem() {
        assert_eq!(state(false).problem(100), None);
        assert!(state(false).problem(101).unwrap().contains("expired"));
        assert!(state(true).problem(100).unwrap().contains("revoked"));
    }

    #[test]
    fn a_peer_that_names_only_other_cas_is_a_problem_while_it_does() {
        let mut state = state(false);
        for (names, is_problem) in [
            (&["trusts a/2"][..], true),
            (&["trusts a/2", "trusts a/1"], false),
            (&["trusts b/1"], true),
            (&["tls-ca"], false),
        ] {
            let shared = names.iter().map(|name| Setting::named(name)).collect();
            state.compare([(NodeId(2), &ActiveSettings { shared, unapplied: Vec::new() })]);
            assert_eq!(state.problem(0).is_some(), is_problem, "{names:?}");
        }
    }
}
