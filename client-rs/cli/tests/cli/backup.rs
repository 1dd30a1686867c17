//! Backups that are interrupted.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;

use leasehold_harness::process::Process;
use rustix::process::Signal;
use serde_json::json;

use crate::real::{Real, kill};
use crate::{PATIENCE, eventually, state};

#[test]
fn a_signal_to_the_pipe_leaves_no_draft() {
    let real = Real::start();
    let dir = tempfile::tempdir().expect("a directory");
    let files = || fs::read_dir(&dir).expect("readable").count();
    let mut pipe = real.pipe(&["pipe"]);
    pipe.done(json!({"id": 1, "op": "get", "key": "k"}));
    let node = real.0.pid(1).expect("it runs").cast_signed();
    kill(node, Signal::STOP);
    eventually("no backup can be finished", || state(node) == Some('T'));
    pipe.send(json!({"id": 2, "op": "backup_create", "place": dir.path().join("backup")}));
    eventually("it has begun", || files() == 1);
    pipe.signal(Signal::TERM);
    assert_eq!(pipe.exit_code(), Some(143));
    kill(node, Signal::CONT);
    assert_eq!(files(), 0);
}

#[test]
fn ctrl_c_ends_a_backup_whose_store_is_silent() {
    let real = Real::start();
    let store = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut backup = real.command(&["backup", "create", "s3://bucket/backup"]);
    backup.env("AWS_ENDPOINT_URL", format!("http://{}", store.local_addr().expect("bound")));
    backup.envs([("AWS_ALLOW_HTTP", "true"), ("AWS_REGION", "us-east-1")]);
    backup.envs([("AWS_ACCESS_KEY_ID", "user"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    let mut backup = Process::spawn(backup).expect("it starts");
    let _unanswered = store.accept().expect("it connects");
    kill(backup.pid().cast_signed(), Signal::INT);
    assert_eq!(backup.wait(PATIENCE).expect("it ends").signal(), Some(Signal::INT.as_raw()));
}
