//! The command line of `leaseholdd`. The flags of `start` are generated from the table of
//! configuration keys, so that file and flags cannot differ.

pub mod cert;
pub mod dev;
pub mod init;
mod restoring;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser as _, ValueParser};
use clap::{Arg, ArgAction, ArgMatches, CommandFactory as _, FromArgMatches, value_parser};
use leasehold_input::show::hex;

use crate::config::{Config, ConfigError, Fallback, KEYS, Key, Kind, Problem, Settings};
use crate::exit::Exit;
use crate::restore;

const AFTER_HELP: &str =
    "For configuration keys and exit codes, see docs/reference/configuration.md.";
/// What `doctor` reads if it is given no configuration.
const SERVICE_CONFIG: &str = "/etc/leasehold/config.toml";

/// What the command line requests.
#[derive(Debug)]
pub enum Action {
    /// Run a node.
    Start(Box<Config>),
    /// Report that the configuration is valid: parsing has already checked it.
    CheckConfig(Box<Config>),
    /// Create the data directory of a cluster that replaces an older one.
    Restore(restore::Request, Box<Config>),
    /// Turn a data directory into a backup.
    Salvage(restore::Salvage),
    /// Let a majority of empty nodes found a cluster.
    Bootstrap(Box<Config>),
    /// Run a cluster on this machine.
    Dev(dev::Options),
    /// Run a node for a program's tests, with this number of shards.
    TestNode(u32),
    /// Make or show certificates.
    Cert(cert::Request),
    /// Write the files of a new cluster.
    Init(init::Init),
    /// Change a tenant in them.
    Tenant(init::Tenant),
    /// Change a node in them.
    Member(init::Member),
    /// Replace the cluster secret in them.
    Secret(init::Secret),
    /// Replace the CA in them.
    Ca(init::Ca),
    /// Write their Kubernetes Secrets.
    Kubernetes(init::Kubernetes),
    /// Open their new cluster.
    Open(init::Open),
    /// Bring back their access policy, and open the cluster.
    Reopen(init::Reopen),
    /// Check this machine and the peers.
    Doctor {
        /// The configuration.
        config: Box<Config>,
        /// Its file, if it has one.
        file: Option<PathBuf>,
        /// Why a node would refuse it.
        problems: Vec<Problem>,
        /// Whether to print JSON.
        json: bool,
    },
}

/// Why a command that writes files has failed.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// The message.
    pub why: String,
    /// Whether the command may succeed on the policy's next edition.
    is_overtaken: bool,
}

impl Failure {
    const fn not_applied(why: String) -> Self {
        Self { exit: Exit::NotApplied, why, is_overtaken: false }
    }
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { exit: Exit::Usage, why, is_overtaken: false }
    }
}

/// Parses the command line and the configuration. On `Err`, everything that the user should read
/// has already been printed.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Action, Exit> {
    let matches = command().try_get_matches_from(args).map_err(|error| {
        // If the help text cannot be written, there is nowhere to report that.
        let _ = error.print();
        if error.use_stderr() { Exit::Usage } else { Exit::Ok }
    })?;
    let (verb, matches) = matches.subcommand().expect("a subcommand is required");
    let action = match verb {
        "dev" => return Ok(Action::Dev(dev_options(matches))),
        "test-node" => return Ok(Action::TestNode(dev::shards(matches))),
        "cert" => return Ok(Action::Cert(cert::request(matches))),
        "init" => return Ok(Action::Init(derived(matches))),
        "tenant" => return Ok(Action::Tenant(derived(matches))),
        "node" => return Ok(Action::Member(derived(matches))),
        "ca" => return Ok(Action::Ca(derived(matches))),
        "kubernetes" => return Ok(Action::Kubernetes(derived(matches))),
        "secret" => return Ok(Action::Secret(derived(matches))),
        "open" => return Ok(Action::Open(derived(matches))),
        "reopen" => return Ok(Action::Reopen(derived(matches))),
        "doctor" => return doctor(matches, matches.get_flag("json")),
        "bootstrap" => {
            let Action::Doctor { config, .. } = doctor(matches, false)? else {
                unreachable!("it returns no other")
            };
            return Ok(Action::Bootstrap(config));
        }
        "salvage" => return Ok(Action::Salvage(restoring::salvage_request(matches))),
        "restore" | "recover" => {
            let request = restoring::request(verb, matches);
            return checked(matches).map(|config| Action::Restore(request, config));
        }
        "check-config" => Action::CheckConfig,
        _ => {
            if let Some(parent) = matches.get_one::<u32>("parent-pid") {
                die_with(*parent)?;
            }
            Action::Start
        }
    };
    checked(matches).map(action)
}

fn checked(matches: &ArgMatches) -> Result<Box<Config>, Exit> {
    let config =
        settings(matches, config_file(matches)).and_then(|settings| Config::resolve(&settings));
    config.map(Box::new).map_err(|error| refused(&error))
}

fn doctor(matches: &ArgMatches, json: bool) -> Result<Action, Exit> {
    let default = (!matches.contains_id("data-dir")).then(|| Path::new(SERVICE_CONFIG));
    let file = config_file(matches).or(default);
    if file == default && file.is_some_and(|file| file.try_exists().is_ok_and(|exists| !exists)) {
        eprintln!(
            "leaseholdd: there is no {SERVICE_CONFIG}; give --config, or see `leaseholdd init`"
        );
        return Err(Exit::Usage);
    }
    let examined = settings(matches, file).and_then(|settings| Config::examine(&settings));
    let (config, problems) = examined.map_err(|error| refused(&error))?;
    let (config, file) = (Box::new(config), file.map(Path::to_owned));
    Ok(Action::Doctor { config, file, problems, json })
}

fn config_file(matches: &ArgMatches) -> Option<&Path> {
    matches.get_one::<PathBuf>("config").map(PathBuf::as_path)
}

fn refused(error: &ConfigError) -> Exit {
    eprintln!("leaseholdd: {error}");
    Exit::Usage
}

fn derived<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).expect("its own command has parsed them")
}

fn settings(matches: &ArgMatches, file: Option<&Path>) -> Result<Settings, ConfigError> {
    let mut settings = Settings::new();
    if let Some(path) = file {
        settings.add_file(path)?;
    }
    for key in KEYS {
        if let Some(text) = matches.get_one::<String>(key.name) {
            settings.add_flag(key.name, text);
        }
    }
    Ok(settings)
}

fn command() -> clap::Command {
    let start = clap::Command::new("start").about("Run a node").args(config_args()).arg(
        Arg::new("parent-pid")
            .long("parent-pid")
            .hide(true)
            .value_parser(value_parser!(u32))
            .help("End when this process ends; used by `dev`"),
    );
    let check = clap::Command::new("check-config")
        .about("Check a configuration, and exit with 2 if it has problems")
        .args(config_args());
    let doctor = clap::Command::new("doctor")
        .about("Check this machine and its peers, and exit with 16 if a check fails")
        .before_help(format!("Without --config or --data-dir, doctor reads {SERVICE_CONFIG}."))
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON"))
        .args(config_args());
    clap::Command::new("leaseholdd")
        .about("Leasehold's server")
        .version(leasehold_version::LONG)
        .after_help(AFTER_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(
            [
                init::Init::command(),
                init::Tenant::command(),
                init::Member::command(),
                init::Secret::command(),
                init::Ca::command(),
                init::Kubernetes::command(),
                start,
                check,
                doctor,
                dev_command(),
                dev::test_node::command(),
                cert::command(),
                restoring::salvage(),
                restoring::restore(),
                restoring::recover(),
                restoring::bootstrap(),
                init::Open::command(),
                init::Reopen::command(),
            ]
            .map(|command| command.after_help(AFTER_HELP)),
        )
}

fn config_args() -> Vec<Arg> {
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(path_parser())
        .help("TOML file with the keys below; flags override the file");
    std::iter::once(config).chain(KEYS.iter().map(key_arg)).collect()
}

/// Parses a path, which may begin with `~`.
fn path_parser() -> ValueParser {
    PathBufValueParser::new().map(|path| leasehold_input::file::expand(&path)).into()
}

fn key_arg(key: &'static Key) -> Arg {
    let fallback = match key.fallback {
        Fallback::Required => "required".to_owned(),
        Fallback::Unset(text) => format!("default: {text}"),
        Fallback::Value(value) => format!("default: {value}"),
    };
    let arg = Arg::new(key.name)
        .long(key.name)
        .value_name(key.placeholder)
        .value_parser(ValueParser::string())
        .allow_negative_numbers(key.kind == Kind::Number)
        .help(format!("{} [{fallback}]", key.summary));
    match key.kind {
        Kind::Switch => arg.num_args(0..=1).default_missing_value("true"),
        _ => arg,
    }
}

fn dev_command() -> clap::Command {
    clap::Command::new("dev")
        .about("Run a local cluster for development; stop it with Ctrl-C")
        .arg(
            Arg::new("nodes")
                .long("nodes")
                .value_name("N")
                .default_value("3")
                .default_value_if("expose", "true", "1")
                .value_parser(["1", "3", "5"])
                .help("Number of nodes"),
        )
        .arg(dev::shards_arg())
        .arg(Arg::new("fast-failover").long("fast-failover").action(ArgAction::SetTrue).help(
            "Replace a silent shard leader sooner, and allow TTLs from 250 ms; needs quiet machines",
        ))
        .arg(Arg::new("dir").long("dir").value_name("DIR").value_parser(path_parser()).help(
            "Directory for the data of all nodes [default: a new directory, removed at the end]",
        ))
        .arg(
            Arg::new("port")
                .long("port")
                .value_name("PORT")
                .default_value("7400")
                .value_parser(value_parser!(u16))
                .action(ArgAction::Set)
                .help("First port to use (each node takes three); 0 picks free ports"),
        )
        .arg(
            Arg::new("secure")
                .long("secure")
                .action(ArgAction::SetTrue)
                .help("Encrypt all connections, with certificates made for this cluster"),
        )
        .arg(
            Arg::new("expose")
                .long("expose")
                .action(ArgAction::SetTrue)
                .conflicts_with_all(["nodes", "secure", "dir"])
                .help("Run one node that other machines and containers can reach, without any protection"),
        )
}

fn dev_options(matches: &ArgMatches) -> dev::Options {
    let nodes: &String = matches.get_one("nodes").expect("it has a default");
    dev::Options {
        nodes: nodes.parse().expect("one of the possible values"),
        shards: dev::shards(matches),
        dir: matches.get_one("dir").cloned(),
        port: *matches.get_one("port").expect("it has a default"),
        secure: matches.get_flag("secure"),
        is_exposed: matches.get_flag("expose"),
        fast_failover: matches.get_flag("fast-failover"),
    }
}

/// A path as a TOML string.
fn quoted(path: &Path) -> Result<String, String> {
    let text = path.to_str().ok_or_else(|| format!("{}: it is not UTF-8", path.display()))?;
    Ok(toml::Value::from(text).to_string())
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    bytes
}

/// Asks the kernel to kill this process when the thread that started it ends.
fn die_with(parent: u32) -> Result<(), Exit> {
    let signal = Some(rustix::process::Signal::KILL);
    rustix::process::set_parent_process_death_signal(signal).map_err(|error| {
        eprintln!("leaseholdd: --parent-pid: {error}");
        Exit::Internal
    })?;
    // The parent may have ended before the signal was set up.
    let now = rustix::process::getppid().map(rustix::process::Pid::as_raw_pid);
    if now == i32::try_from(parent).ok() {
        return Ok(());
    }
    eprintln!("leaseholdd: --parent-pid: {parent} is not this process's parent");
    Err(Exit::Usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Action, Exit> {
        parse(line.split(' ').map(OsString::from))
    }

    #[test]
    fn flags_alone_are_a_configuration() {
        let line = "leaseholdd start --node-id 4 --data-dir d --pin-cores false --admin-listen off";
        let Ok(Action::Start(config)) = parse_line(line) else { panic!("not accepted: {line}") };
        assert_eq!(config.process.node_id.0, 4);
        assert_eq!(config.process.admin_listen, None);
    }

    #[test]
    fn a_switch_needs_no_value() {
        let line = "leaseholdd check-config --node-id 4 --pin-cores --data-dir d";
        let Ok(Action::CheckConfig(config)) = parse_line(line) else { panic!("{line}") };
        assert!(config.process.pin_cores);
    }

    #[test]
    fn wrong_lines_exit_with_2() {
        for line in [
            "leaseholdd",
            "leaseholdd stop",
            "leaseholdd start --node-id 1 --data-dir d --shard 2",
            "leaseholdd start --node-id 1 --data-dir d --shards 0",
            "leaseholdd start --node-id 1 --node-id 1 --data-dir d",
            "leaseholdd start --node-id 1",
            "leaseholdd dev --nodes 2",
            "leaseholdd dev --port 70000",
        ] {
            assert_eq!(parse_line(line).unwrap_err(), Exit::Usage, "{line}");
        }
        assert_eq!(parse_line("leaseholdd --version").unwrap_err(), Exit::Ok);
        assert_eq!(parse_line("leaseholdd start --help").unwrap_err(), Exit::Ok);
    }

    #[test]
    fn a_recovery_is_never_forced_by_accident() {
        let line = "leaseholdd recover --from-data old --node-id 1 --data-dir new";
        assert_eq!(parse_line(line).unwrap_err(), Exit::Usage);
        let line = format!("{line} --force-from-one-node --old-cluster-silent-for 2m");
        let Ok(Action::Restore(request, config)) = parse_line(&line) else { panic!("{line}") };
        assert_eq!(request.source, restore::Source::Survivor("old".into()));
        assert_eq!(request.silent_for.as_secs(), 120);
        assert_eq!(config.process.data_dir, PathBuf::from("new"));
        let line = "leaseholdd restore --from b --node-id 1 --data-dir new";
        let Ok(Action::Restore(request, _)) = parse_line(line) else { panic!("{line}") };
        assert_eq!(request.source, restore::Source::Backup("b".into()));
        assert!(request.silent_for.is_zero());
    }

    #[test]
    fn dev_has_defaults() {
        let Ok(Action::Dev(options)) = parse_line("leaseholdd dev") else { panic!("refused") };
        assert_eq!((options.nodes, options.dir, options.port), (3, None, 7400));
    }
}
