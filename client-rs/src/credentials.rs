//! The secrets with which a client proves who it is.

use std::fmt;

use leasehold_input::secret;
use leasehold_protocol::error::ErrorCode;

use crate::error::Failure;

/// What the client knows and others must not. Each is empty if it was not given.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// The cluster secret, which operators' requests prove.
    pub(crate) secret: Vec<u8>,
    /// The access token, which shows a node who the client is.
    pub(crate) token: Vec<u8>,
}

impl Credentials {
    /// Adds to a node's refusal of the secret what may be the cause in the secret's file.
    pub(crate) fn explain(&self, mut why: Failure) -> Failure {
        if why.code == ErrorCode::AUTH_FAILED
            && let Some(doubt) = secret::doubt(&self.secret)
        {
            why.message = format!("{} Its file {doubt}.", why.message);
        }
        why
    }
}

impl fmt::Debug for Credentials {
    /// Says only what was given.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let given = |bytes: &[u8]| if bytes.is_empty() { "none" } else { "given" };
        write!(f, "secret: {}, token: {}", given(&self.secret), given(&self.token))
    }
}
