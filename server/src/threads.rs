//! Starts the node's threads. A node needs all of them, so it exits if the system refuses one.

use std::fmt::Display;
use std::os::unix::process::CommandExt as _;
use std::panic;
use std::process::Command;
use std::thread::{Builder, JoinHandle};

use rustix::process::{
    DumpableBehavior, Resource, getrlimit, set_dumpable_behavior, setpriority_process,
};
use rustix::thread::{SecureComputingMode, secure_computing_mode};

use crate::exit::Exit;
use crate::trace;

/// Starts a thread, or ends the process.
pub fn spawn<T: Send + 'static>(
    name: impl Into<String>,
    body: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    Builder::new().name(name.into()).spawn(body).unwrap_or_else(|error| exit_at_limit(error))
}

/// Lowers the calling thread's priority, if that is allowed.
#[expect(unsafe_code, reason = "no safe wrapper runs code in a child")]
pub fn try_to_be_nice(niceness: i32) {
    // A seccomp filter may kill the process for the call, so a child tries it first.
    let survives = || {
        let mut trial = Command::new("/");
        // SAFETY: the child makes three system calls, which are async-signal-safe, and starts no program.
        unsafe {
            trial.pre_exec(move || {
                let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
                let _ = setpriority_process(None, niceness);
                libc::_exit(0)
            });
        }
        trial.status().is_ok_and(|status| status.success())
    };
    if secure_computing_mode() != Ok(SecureComputingMode::Filter) || survives() {
        let _ = setpriority_process(None, niceness);
    }
}

/// Makes a failure of `std::thread::spawn`, which glommio uses, end the process in the same way.
pub fn install_panic_hook() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        match panic.payload_as_str().and_then(|text| text.strip_prefix("failed to spawn thread: "))
        {
            Some(error) => exit_at_limit(error),
            None => report(panic),
        }
    }));
}

/// Ends the process because a thread could not be started, and names the limits.
pub fn exit_at_limit(error: impl Display) -> ! {
    let limit = getrlimit(Resource::Nproc).current;
    let limit = limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
    trace::finish(format_args!(
        "cannot start a thread ({error}): raise the limit of threads, which is `ulimit -u` (now \
         {limit}), systemd's TasksMax or the container's pids limit"
    ));
    std::process::exit(i32::from(Exit::ThreadLimit.code()))
}
