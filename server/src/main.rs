//! The server's binary: handles the command line and sets the exit code.

use std::fmt::Display;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use leasehold_server::admin::Metrics;
use leasehold_server::allocations::Counting;
use leasehold_server::cli::{self, Action, Failure};
use leasehold_server::config::Config;
use leasehold_server::error::NodeError;
use leasehold_server::exit::Exit;
use leasehold_server::heap::Heap;
use leasehold_server::shutdown::Shutdown;
use leasehold_server::{doctor, node, restore, threads, trace};

#[global_allocator]
static ALLOCATOR: Counting<Heap> = Counting(Heap);

fn main() -> ExitCode {
    leasehold_log::install();
    threads::install_panic_hook();
    // `signals` must be called before the first thread starts: threads inherit which signals are
    // blocked.
    let result = match cli::parse(std::env::args_os()) {
        Err(exit) => return exit.into(),
        Ok(Action::CheckConfig(config)) => return check(&config).into(),
        Ok(Action::Restore(request, config)) => Ok(restored(restore::run(&request, &config))),
        Ok(Action::Salvage(request)) => Ok(restored(request.run())),
        Ok(Action::Cert(request)) => return print(cli::cert::run(&request)).into(),
        Ok(Action::Init(request)) => return print(request.run()).into(),
        Ok(Action::Tenant(request)) => return print(request.run()).into(),
        Ok(Action::Member(request)) => return print(request.run()).into(),
        Ok(Action::Secret(request)) => return print(request.run()).into(),
        Ok(Action::Ca(request)) => return print(request.run()).into(),
        Ok(Action::Kubernetes(request)) => return print(request.run()).into(),
        Ok(Action::Open(request)) => return print(request.run()).into(),
        Ok(Action::Reopen(request)) => return print(request.run()).into(),
        Ok(Action::Bootstrap(config)) => Ok(print(restore::bootstrap(&config))),
        Ok(Action::Doctor { config, file, problems, json }) => {
            let report = doctor::Report::of(&config, file.as_deref(), &problems);
            print!("{}", if json { report.json() + "\n" } else { report.to_string() });
            Ok(report.exit())
        }
        Ok(Action::Dev(options)) => signals().map(|shutdown| cli::dev::run(&options, &shutdown)),
        Ok(Action::TestNode(shards)) => {
            signals().map(|shutdown| cli::dev::test_node::run(shards, &shutdown))
        }
        Ok(Action::Start(config)) => signals().and_then(|shutdown| start(&config, shutdown)),
    };
    result.unwrap_or_else(|error| failed(error.exit(), &error)).into()
}

fn failed(exit: Exit, why: &dyn Display) -> Exit {
    trace::finish(why);
    exit
}

fn restored(result: Result<(), restore::RestoreError>) -> Exit {
    result.map_or_else(|error| failed(error.exit(), &error), |()| Exit::Ok)
}

fn signals() -> Result<Shutdown, NodeError> {
    Shutdown::on_signals().map_err(NodeError::internal)
}

fn check(config: &Config) -> Exit {
    let of_data = doctor::unwritable(config).into_iter().chain(doctor::other_peers(config));
    for warning in config.warnings().into_iter().chain(of_data) {
        eprintln!("warning: {warning}");
    }
    if let Some(why) = doctor::unreadable_files(config) {
        return print(Err(why));
    }
    if let Some(what) = doctor::older_list(config) {
        return print(Err(format!("{what}; install the CA's newest list")));
    }
    match doctor::against_policy(config) {
        Ok(None) => {}
        Ok(Some(warning)) => eprintln!("warning: {warning}"),
        Err(why) => return print(Err(why)),
    }
    println!("the configuration is valid");
    Exit::Ok
}

fn print(result: Result<String, impl Into<Failure>>) -> Exit {
    match result.map_err(Into::into) {
        Ok(text) => {
            print!("{text}");
            Exit::Ok
        }
        Err(Failure { exit, why, .. }) => {
            eprintln!("leaseholdd: {}", why.trim_end());
            exit
        }
    }
}

fn start(config: &Config, shutdown: Shutdown) -> Result<Exit, NodeError> {
    trace::start(&config.process.log_level, config.process.log_format)
        .map_err(NodeError::internal)?;
    for warning in config.warnings().into_iter().chain(doctor::started_by_root(config)) {
        tracing::warn!("{warning}");
    }
    let metrics = Metrics::new(config.process.cores, config.cluster.shards);
    let switch = shutdown.clone();
    let copy = config.clone();
    let explain =
        move || doctor::closed_data(&copy).map(|cause| format!("; {cause}")).unwrap_or_default();
    match node::run(config, shutdown, metrics, explain.clone()) {
        Err(why) if why.needs_restart() => {
            tracing::warn!("{why}");
            leasehold_log::flush();
            if switch.is_requested() {
                return Ok(Exit::Ok);
            }
            Err(NodeError::internal(format_args!("cannot start again: {}", start_again())))
        }
        Err(error) => Ok(failed(error.exit(), &format_args!("{error}{}", explain()))),
        Ok(()) => Ok(Exit::Ok),
    }
}

/// Replaces this process by a new run of its command, which a supervisor does not notice. Signals stay
/// blocked meanwhile. Returns only if that fails.
fn start_again() -> std::io::Error {
    // After an upgrade of the package, only the second name leads to the running program.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec()
}
