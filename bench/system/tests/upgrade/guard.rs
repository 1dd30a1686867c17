//! `guard`, the guarded program and the nodes, in every combination of versions.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;

pub(crate) fn crash_all(rig: &mut Rig, nodes: Version) {
    for guard in Version::BOTH {
        for program in Version::BOTH {
            crash(rig, nodes, guard, program);
        }
    }
}

/// Kills a guarded holder. The nodes must end its lock in a way that both clients understand.
fn crash(rig: &mut Rig, nodes: Version, guard: Version, program: Version) {
    let key = format!("guarded/{nodes:?}/{guard:?}/{program:?}");
    let mut command = rig.command_line(guard);
    let program = program.programs().join("leasehold");
    command.args(["guard", "--", "sh", "-c", "echo $$; exec \"$0\" pipe --ttl 10m"]).arg(program);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut guard = Process::spawn(command).expect("it starts");
    let mut input = guard.child().stdin.take().expect("piped");
    writeln!(input, "{}", json!({ "id": 1, "op": "acquire", "key": key })).expect("it reads");
    let mut lines =
        BufReader::new(guard.child().stdout.take().expect("piped")).lines().map_while(Result::ok);
    let holder = lines.next().and_then(|pid| Pid::from_raw(pid.parse().ok()?)).expect("its id");
    let reply = lines.find(|line| line.contains("\"ok\"")).expect("a reply");
    assert!(reply.contains("\"token\""), "{reply}");
    kill_process(holder, Signal::KILL).expect("it runs");
    assert_eq!(guard.wait(PATIENCE).expect("it ends").code(), Some(137));

    for client in Version::BOTH {
        let state = rig.pipe(client).done(json!({ "op": "why", "key": key }));
        assert_eq!(state["last_end"]["reason"], "lease_expired", "{state}");
    }
}
