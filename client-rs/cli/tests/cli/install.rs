//! What `make install` installs besides the C library: programs, manual pages, completions, and the
//! files for monitoring.

use std::path::Path;

use leasehold_harness::command::Run as _;
use leasehold_harness::process::binary;

use super::*;

/// The verbs that `--help` lists.
fn verbs(server: &TestServer) -> Vec<String> {
    let help = text(&run(server, &["--help"]).stdout);
    let groups = help.split("Options:").next().expect("there is a first part");
    let lines = groups.lines().filter_map(|line| line.strip_prefix("  "));
    lines.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

fn install(root: &Path) {
    let built = binary("leaseholdd").expect("built").parent().expect("a directory").to_owned();
    let mut make = Command::new("make");
    make.arg("-C").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).arg("install-programs");
    make.arg(format!("BUILT={}", built.display())).arg(format!("DESTDIR={}", root.display()));
    // The outer make's flags are not meant for this one.
    make.arg("PREFIX=/usr").env_remove("MAKEFLAGS").succeeds();
}

#[test]
#[ignore = "external"]
fn programs_and_what_belongs_to_them_are_installed() {
    let server = TestServer::start();
    let root = tempfile::tempdir().expect("a directory");
    install(root.path());
    let usr = root.path().join("usr");
    for name in ["leasehold", "leaseholdd", "leasehold-grpc"] {
        let output = Command::new(usr.join("bin").join(name)).arg("--version").run();
        assert!(text(&output.stdout).starts_with(name));
    }

    let verbs = verbs(&server);
    assert!(verbs.len() > 15, "{verbs:?}");
    for verb in &verbs {
        let page = usr.join(format!("share/man/man1/leasehold-{verb}.1"));
        let page = std::fs::read_to_string(&page).unwrap_or_else(|error| panic!("{verb}: {error}"));
        assert!(page.contains(".SH SYNOPSIS"), "{verb}: {page}");
    }
    let page = std::fs::read_to_string(usr.join("share/man/man1/leasehold-member-add.1"));
    assert!(page.expect("inner verbs have pages too").contains("peer"));

    let bash = usr.join("share/bash-completion/completions/leasehold");
    let script = "source \"$0\"; COMP_WORDS=(leasehold \"$1\"); COMP_CWORD=1; \
                  _leasehold leasehold \"$1\" leasehold; echo \"${COMPREPLY[@]}\"";
    let output = Command::new("bash").args(["-c", script]).arg(&bash).arg("loc").run();
    assert_eq!(text(&output.stdout), "lock\n");
    for other in ["zsh/site-functions/_leasehold", "fish/vendor_completions.d/leasehold.fish"] {
        let script = std::fs::read_to_string(usr.join("share").join(other)).expect("it is there");
        assert!(verbs.iter().all(|verb| script.contains(verb.as_str())), "{other}");
    }
    for file in ["alerts.yml", "dashboard.json", "leasehold.proto"] {
        assert!(usr.join("share/leasehold").join(file).exists(), "{file}");
    }
    assert!(usr.join("share/doc/leasehold/docs/reference/configuration.md").exists());
    let service = std::fs::read_to_string(usr.join("lib/systemd/system/leaseholdd.service"));
    let service = service.expect("it is there");
    assert!(service.contains("\nExecStart=/usr/bin/leaseholdd start "), "{service}");
    // With a path of this test, because systemd looks for the program.
    let unit = root.path().join("leaseholdd.service");
    let bin = usr.join("bin").display().to_string();
    std::fs::write(&unit, service.replace("/usr/bin", &bin)).expect("written");
    if leasehold_harness::skip::installed(&["systemd-analyze"]) {
        let output = Command::new("systemd-analyze").arg("verify").arg(&unit).run();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}
