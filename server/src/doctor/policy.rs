//! Compares a node's files with the copy of the access policy in its data directory.

use crate::admin::PERMISSIONS_IGNORED;
use crate::config::Config;
use crate::identity::load_policy;
use crate::node::settings;
use crate::policy::Enforcer;

/// Fails if the policy revokes the node's certificate, and returns a warning if it overrides the
/// permissions file. Finds nothing if the data directory has no copy that this user can read.
pub fn against_policy(config: &Config) -> Result<Option<&'static str>, String> {
    let data_dir = &config.process.data_dir;
    let Ok(Some(_)) = load_policy(data_dir) else { return Ok(None) };
    let (Ok(access), Ok(tls)) = (config.access(), config.tls()) else { return Ok(None) };
    let enforcer = Enforcer::open(access.clone(), tls.clone(), &[data_dir])?;
    if let Some(tls) = tls {
        tls.check_own_chain().map_err(|problem| problem.to_string())?;
    }
    Ok(settings::ignores_permissions(config, &access, &enforcer).then_some(PERMISSIONS_IGNORED))
}
