//! Reads `log-level`. To the filter's own parser, any word but a level is the name of a module, and
//! everything outside of that module is silent. A typing error must not cost the log.

use tracing_subscriber::filter::{LevelFilter, Targets};

use super::Config;

/// The beginnings of the targets under which a node logs.
const TARGETS: [&str; 8] =
    ["leasehold", "audit", "openraft", "glommio", "object_store", "reqwest", "hyper", "rustls"];

/// Sets the filter. If a part of it names nothing known, all else is logged at `info`, unless another
/// part gives the level.
pub(super) fn put(config: &mut Config, text: &str) -> Result<(), String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let mut parts: Vec<_> = parts.map(directive).collect();
    if parts.is_empty() {
        return Err("the level is empty".to_owned());
    }
    let doubt = parts.iter().find(|part| !is_level(part) && !is_known(part)).cloned();
    if doubt.is_some() && !parts.iter().any(|part| is_level(part)) {
        parts.push("info".to_owned());
    }
    let filter = parts.join(",");
    if let Err(error) = filter.parse::<Targets>() {
        return Err(format!("\"{text}\" is not a level or filter: {error}"));
    }
    config.process.log_level = filter;
    config.process.log_level_doubt = doubt;
    Ok(())
}

/// Returns `LEVEL`, `TARGET` or `TARGET=LEVEL` as the filter's parser needs it.
fn directive(part: &str) -> String {
    let level =
        |word: &str| if word.eq_ignore_ascii_case("warning") { "warn" } else { word }.to_owned();
    match part.split_once('=') {
        Some((target, word)) => format!("{}={}", target.trim(), level(word.trim())),
        None => level(part),
    }
}

fn is_level(directive: &str) -> bool {
    directive.parse::<LevelFilter>().is_ok()
}

fn is_known(directive: &str) -> bool {
    let target = directive.split(['=', '[']).next().unwrap_or_default();
    let is_path = target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte));
    target.is_empty() || is_path && TARGETS.iter().any(|known| target.starts_with(known))
}
