//! `doctor` and `check-config` name a directory in which the service cannot write, whoever runs them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::doctor::Report;
use leasehold_harness::process::binary;
use leasehold_harness::skip;
use tempfile::TempDir;

use crate::init::three_ports;

const ROOT: u32 = 0;
const SERVICE: u32 = 65_534;

/// A machine on which root has made the directories `data`, `keep` and `backups`.
struct Host {
    home: TempDir,
    port: u16,
}

impl Host {
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            skip::skipped("it needs root");
            return None;
        }
        let host = Self { home: tempfile::tempdir().expect("a directory"), port: three_ports() };
        for dir in ["", "bin", "data", "keep", "backups"] {
            fs::create_dir_all(host.path(dir)).expect(dir);
            host.set_mode(dir, 0o755);
        }
        // The service's user may not reach the build directory.
        let (built, own) = (binary("leaseholdd").expect("it is built"), host.path("leaseholdd"));
        Command::new("cp").arg(built).arg(own).succeeds();
        Some(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), Permissions::from_mode(mode)).expect(name);
    }

    fn give_to_service(&self, name: &str) {
        chown(self.path(name), Some(SERVICE), Some(SERVICE)).expect(name);
    }

    /// Pretends that the package has created the account `leasehold`.
    fn add_account(&self) {
        fs::write(self.path("id"), format!("#!/bin/sh\necho {SERVICE}\n")).expect("writable");
        Command::new("install").arg(self.path("id")).arg(self.path("bin")).succeeds();
    }

    fn leaseholdd(&self, caller: u32, verb: &str, flags: &str) -> Command {
        let (client, peer) = (self.port, self.port + 1);
        let line = format!(
            "{verb} --node-id 1 --client-listen 127.0.0.1:{client} --peer-listen 127.0.0.1:{peer} \
             --admin-listen off {flags}"
        );
        let mut command = Command::new(self.path("leaseholdd"));
        command.args(line.split(' ')).current_dir(&self.home).env("PATH", self.path("bin"));
        command.uid(caller).gid(caller);
        command
    }

    /// `check-config` only warns, because a reload, and so a revocation, depends on its success.
    fn warnings(&self, caller: u32, flags: &str) -> String {
        self.leaseholdd(caller, "check-config", flags).succeeds().stderr()
    }

    /// Both commands must name the fault, and the command that they advise must repair it.
    fn find_and_repair(&self, callers: &[u32], flags: &str, level: &str, fault: &str) {
        for &caller in callers {
            Report::of(self.leaseholdd(caller, "doctor", flags)).has("config", level, &[fault]);
            let warnings = self.warnings(caller, flags);
            assert!(warnings.contains(fault), "user {caller}: {warnings}");
        }
        let warnings = self.warnings(ROOT, flags);
        let warning = warnings.lines().find(|line| line.contains(fault)).expect("it was found");
        let remedy = warning.split('`').nth(1).expect("a command");
        Command::new("sh").args(["-c", remedy]).current_dir(&self.home).succeeds();
        for &caller in callers {
            let warnings = self.warnings(caller, flags);
            assert!(!warnings.contains("cannot"), "user {caller}: {warnings}");
        }
    }
}

#[test]
fn a_backup_directory_that_is_closed_to_the_service_is_named() {
    let Some(host) = Host::new() else { return };
    host.give_to_service("data");
    let (both, flags) = ([ROOT, SERVICE], "--data-dir data --backup-to backups");
    host.find_and_repair(&both, flags, "warning", "backup-to: user 65534 cannot write to");

    host.set_mode("backups", 0o500);
    host.find_and_repair(&both, flags, "warning", "backup-to: user 65534 cannot write to");

    fs::rename(host.path("backups"), host.path("keep/backups")).expect("moved");
    host.set_mode("keep", 0o700);
    let flags = "--data-dir data --backup-to keep/backups";
    host.find_and_repair(&[ROOT], flags, "warning", "backup-to: user 65534 cannot enter");
}

#[test]
fn a_backup_directory_that_the_service_writes_through_its_group_is_accepted() {
    let Some(host) = Host::new() else { return };
    host.give_to_service("data");
    chown(host.path("backups"), None, Some(SERVICE)).expect("root may");
    host.set_mode("backups", 0o770);
    let warnings = host.warnings(ROOT, "--data-dir data --backup-to backups");
    assert!(!warnings.contains("backup-to"), "{warnings}");
}

#[test]
fn a_keep_dir_that_the_service_cannot_write_or_create_is_named() {
    let Some(host) = Host::new() else { return };
    host.give_to_service("data");
    for dir in ["keep", "missing/keep"] {
        let flags = format!("--data-dir data --keep-dir {dir}");
        host.find_and_repair(&[ROOT], &flags, "failure", "keep-dir: user 65534 cannot write to");
    }
}

#[test]
fn a_data_dir_of_root_is_named_where_the_service_has_an_account() {
    let Some(host) = Host::new() else { return };
    let warnings = host.warnings(ROOT, "--data-dir data");
    assert!(!warnings.contains("cannot"), "root may run the node itself: {warnings}");

    host.add_account();
    for dir in ["data", "missing/data"] {
        let flags = format!("--data-dir {dir}");
        host.find_and_repair(&[ROOT], &flags, "warning", "data-dir: user 65534 cannot write to");
    }
}
