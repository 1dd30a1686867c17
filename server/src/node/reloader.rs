//! Reads the node's files again at SIGHUP, and its credentials also when they change, and `peers` while the node warns of them.
//! Publishes what the node runs with afterwards.
//!
//! Invariant: every change in these files is either applied, or reported in the log and to the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_input::show;
use rustls::pki_types::UnixTime;

use super::settings;
use super::setup::Setup;
use crate::access::Access;
use crate::admin::{ActiveSettings, Counter, Metrics, PERMISSIONS_IGNORED, Setting};
use crate::config::Config;
use crate::policy::Enforcer;
use crate::raft::peers::seal;
use crate::reload::Reload;
use crate::tls::{Follower, Tls};

/// Interval between two looks at the files. Each look wakes an idle node.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The settings in use, and the handles through which a reload changes them.
pub(super) struct Reloader {
    config: Config,
    tls: Option<Tls>,
    access: Access,
    enforcer: Enforcer,
    metrics: Arc<Metrics>,
    secret: Arc<[u8]>,
    previous_secret: Option<Arc<[u8]>>,
    /// What the node runs with, by name.
    active: BTreeMap<String, Setting>,
    /// What the last reload could not apply.
    unapplied: Vec<String>,
    /// Why the credentials' files could not be used when they were read last.
    tls_problem: Option<String>,
    follower: Option<Follower>,
}

impl Reloader {
    /// Publishes the settings with which the node starts, and follows reloads and the policy.
    pub(super) fn start(config: &Config, setup: &Setup, tls: Option<Tls>, signal: &Reload) {
        let has_files = tls.is_some() || config.source.has_file();
        let shared = Arc::new(Mutex::new(Self::new(config, setup, tls)));
        let action = |run: fn(&mut Self)| {
            let shared = Arc::clone(&shared);
            move || run(&mut shared.lock().unwrap_or_else(PoisonError::into_inner))
        };
        signal.add(crate::audited::request_census);
        signal.add(action(Self::reload));
        setup.enforcer.on_change(action(Self::follow_policy));
        if has_files {
            let look = action(Self::look);
            std::thread::spawn(move || {
                loop {
                    std::thread::sleep(LOOK_EVERY);
                    look();
                }
            });
        }
    }

    fn new(config: &Config, setup: &Setup, tls: Option<Tls>) -> Self {
        let mut reloader = Self {
            config: config.clone(),
            tls_problem: None,
            follower: tls.as_ref().map(|tls| Follower::new(tls.files())),
            tls,
            access: setup.access.clone(),
            enforcer: setup.enforcer.clone(),
            metrics: Arc::clone(&setup.metrics),
            secret: Arc::clone(&setup.peer_secret),
            previous_secret: setup.previous_secret.clone(),
            active: BTreeMap::new(),
            unapplied: Vec::new(),
        };
        reloader.note(settings::fixed(
            config,
            &setup.peer_secret,
            setup.previous_secret.as_deref(),
        ));
        reloader.note([settings::permissions(config, &setup.access)]);
        reloader.note_authorities();
        reloader.follow_policy();
        reloader
    }

    /// Runs at the start, and with each new edition.
    fn follow_policy(&mut self) {
        if let Some(Err(problem)) = self.tls.as_ref().map(Tls::check_own_chain) {
            tracing::warn!("{problem}");
        }
        if self.publish() {
            tracing::warn!("{PERMISSIONS_IGNORED}; `leasehold policy apply` changes the policy");
        }
    }

    fn look(&mut self) {
        self.follow_credentials();
        self.verify_connections();
        self.follow_peers();
    }

    /// At each look, because certificates expire, and a handshake can end after the CAs have changed.
    fn verify_connections(&self) {
        if self.tls.as_ref().is_some_and(|tls| tls.verify_connections(UnixTime::now())) {
            self.access.note_change();
        }
    }

    /// Stale `peers` harm only the next start, so the warning ends as soon as the file is right.
    fn follow_peers(&self) {
        let health = self.metrics.health();
        if !health.notes().risks.is_empty()
            && let Some(peers) = self.config.reread().peers
        {
            health.set_reloaded_peers(peers);
        }
    }

    fn follow_credentials(&mut self) {
        let (Some(follower), Some(tls)) = (&mut self.follower, &self.tls) else { return };
        let has_changed = follower.has_changed(tls.files());
        // Files can become usable as they are: when their time has come, or after `chmod`.
        if has_changed || self.tls_problem.is_some() && follower.is_at_rest() {
            let before = self.tls_problem.clone();
            let problem = self.reload_credentials(false);
            if has_changed || self.tls_problem != before {
                self.report(problem);
                self.publish();
            }
        }
    }

    /// Returns why the files cannot be used.
    fn reload_credentials(&mut self, has_asked: bool) -> Option<String> {
        let problem = self.tls.as_ref().and_then(|tls| tls.reload(has_asked).err());
        self.tls_problem = problem.as_deref().map(show::brief);
        if problem.is_none() {
            self.note_authorities();
            // The lists may revoke the certificates of open connections.
            self.access.note_change();
            self.verify_connections();
        }
        problem
    }

    fn report(&self, problem: Option<String>) {
        if let Some(why) = problem {
            self.metrics.handle(0).count(Counter::ReloadErrors);
            tracing::error!("{why}");
        }
    }

    /// Applies what it can. Every client can read what it publishes, so only the log has details of
    /// the configuration and the permissions.
    fn reload(&mut self) {
        let (mut now, mut unapplied) = (self.config.reread(), Vec::new());
        if let Some(error) = now.error {
            self.metrics.handle(0).count(Counter::ReloadErrors);
            tracing::error!("the configuration file cannot be used: {error}");
            unapplied.push("the configuration file cannot be used".to_owned());
        }
        if let Some(peers) = now.peers {
            self.metrics.health().set_reloaded_peers(peers);
        }
        now.need_restart.extend(self.changed_secrets());
        unapplied.extend(self.await_restart(now.need_restart));
        self.tls = self.tls.as_ref().map(|tls| tls.with_crl(now.tls_crl));
        self.follower = self.tls.as_ref().map(|tls| Follower::new(tls.files()));
        let problem = self.reload_credentials(true);
        self.report(problem);
        if self.access.reload(&self.metrics, |digest| seal(&self.secret, digest)) {
            self.enforcer.follow_file();
            self.note([settings::permissions(&self.config, &self.access)]);
        } else {
            unapplied.push("the permissions file cannot be used".to_owned());
        }
        self.unapplied = unapplied;
        self.publish();
    }

    /// Returns the keys of the files that no longer have the secrets in use.
    fn changed_secrets(&self) -> impl Iterator<Item = &'static str> {
        let config = &self.config;
        let secrets = [
            ("secret-file", config.secret(), Some(&*self.secret)),
            ("previous-secret-file", config.previous_secret(), self.previous_secret.as_deref()),
        ];
        secrets.into_iter().filter_map(|(key, now, in_use)| match now {
            Ok(None) => None,
            Ok(now) => (now.as_deref() != in_use).then_some(key),
            Err(_) => Some(key),
        })
    }

    /// Logs and returns a sentence about changed keys, if there are any.
    fn await_restart(&self, mut keys: Vec<&str>) -> Option<String> {
        keys.sort_unstable();
        keys.dedup();
        let accepts_old = self.previous_secret.is_some() && keys.contains(&"previous-secret-file");
        let until = if accepts_old { ", so the previous secret is still accepted" } else { "" };
        let text = format!("only a restart applies the change of {}{until}", keys.join(", "));
        (!keys.is_empty()).then_some(text).inspect(|text| tracing::warn!("{text}"))
    }

    fn note_authorities(&mut self) {
        self.note(self.tls.as_ref().and_then(|_| settings::authorities(&self.config)));
    }

    fn note(&mut self, settings: impl IntoIterator<Item = Setting>) {
        for setting in settings {
            self.active.insert(setting.name.clone(), setting);
        }
    }

    /// Returns whether the policy overrides a change of the permissions file.
    fn publish(&mut self) -> bool {
        let edition = self.access.edition();
        self.note([settings::policy(edition)]);
        self.note(self.tls.as_ref().map(|tls| settings::revocations(tls, edition > 0)));
        if edition > 0 {
            self.active.remove("permissions");
        }
        let mut shared: Vec<_> = self.active.values().cloned().collect();
        let is_ignored = settings::ignores_permissions(&self.config, &self.access, &self.enforcer);
        let mut unapplied = self.unapplied.clone();
        unapplied.extend(self.tls_problem.clone());
        // Not among the `unapplied`, because a node can also start with such a file.
        shared.extend(is_ignored.then(settings::overridden_file));
        self.metrics.health().set_settings(ActiveSettings { shared, unapplied });
        is_ignored
    }
}
