//! Tells systemd (`Type=notify`) that the node has started.
//!
//! `systemctl restart` returns at that moment, so a member waits until it is ready. But it must not
//! wait for nodes that an operator is going to start next: a new node does not wait at all, and a
//! member not for ever.

use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;

use crate::admin::Metrics;
use crate::env::Clock;
use crate::rt::clock::OsClock;

/// How long a member waits to become ready.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Starts a thread that reports the start, and why the node is not ready, until it is.
pub(super) fn start(metrics: Arc<Metrics>, is_member: bool) {
    if std::env::var_os("NOTIFY_SOCKET").is_none_or(|socket| socket.is_empty()) {
        return;
    }
    let patience = if is_member { PATIENCE } else { Duration::ZERO };
    std::thread::spawn(move || {
        if let Err(error) = report(&metrics, patience) {
            tracing::warn!("NOTIFY_SOCKET: the service manager cannot be told: {error}");
        }
    });
}

fn report(metrics: &Metrics, patience: Duration) -> std::io::Result<()> {
    let (began, mut told) = (OsClock.now(), None);
    loop {
        let reasons = metrics.health().unready();
        let has_started = reasons.is_empty() || OsClock.now().since(began) >= patience;
        let status = reasons.lines().next().unwrap_or_default().to_owned();
        let now = Some((has_started, status.clone()));
        if told != now {
            let states = [NotifyState::Status(&status), NotifyState::Ready];
            sd_notify::notify(&states[..=usize::from(has_started)])?;
            told = now;
        }
        if reasons.is_empty() {
            return Ok(());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
