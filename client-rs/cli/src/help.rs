//! The command line's description of itself: `--help` with the verbs in groups, completion scripts
//! and manual pages.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, FromArgMatches};
use clap_complete::Shell;

use super::exit::{CliError, USAGE};
use super::{Args, hint};

/// The verbs as `--help` lists them.
const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Locks and elections",
        &[
            "lock",
            "elect",
            "guard",
            "group",
            "get",
            "ls",
            "watch",
            "observe",
            "why",
            "history",
            "holder",
            "request-release",
        ],
    ),
    (
        "Operating a cluster",
        &[
            "status",
            "top",
            "ui",
            "sessions",
            "force-release",
            "end-sessions",
            "set-limit",
            "member",
            "policy",
            "credentials",
            "backup",
            "end-quarantine",
            "reopen",
            "transfer-leader",
            "spread-leaders",
            "whoami",
            "ping",
            "bench",
        ],
    ),
    ("Scripts and shells", &["pipe", "completions", "man"]),
];

#[derive(clap::Args, Debug)]
#[command(after_help = "In bash: source <(leasehold completions bash)")]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

#[derive(clap::Args, Debug)]
pub(super) struct ManArgs {
    /// Directory, for example /usr/local/share/man/man1; it is created if necessary
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Parses the program's arguments. Ends the program if they are wrong, or only ask for help.
pub(super) fn parse() -> Args {
    let parsed = command()
        .mut_args(without_empty_variable)
        .try_get_matches()
        .and_then(|mut matches| Args::from_arg_matches_mut(&mut matches));
    parsed.unwrap_or_else(|error| {
        if is_release(&error) {
            hint("leasehold: a lock is released when the command of `leasehold lock` ends");
            hint("To end another client's hold: `leasehold request-release` or `force-release`.");
            std::process::exit(USAGE.into());
        }
        if lacks_separator(&error) {
            // There is no better place for this error.
            let _ = error.print();
            hint("Put `--` before the command, as in `leasehold lock KEY -- COMMAND`.");
            leasehold_log::flush();
            std::process::exit(USAGE.into());
        }
        error.exit()
    })
}

/// Lets an empty variable count as unset, as the libraries do.
fn without_empty_variable(arg: Arg) -> Arg {
    let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { arg.env(None) } else { arg }
}

/// Whether the user looks for a verb that releases a lock.
fn is_release(error: &clap::Error) -> bool {
    let given = error.get(ContextKind::InvalidSubcommand);
    let words = ["unlock", "release"];
    error.kind() == ErrorKind::InvalidSubcommand
        && matches!(given, Some(ContextValue::String(verb)) if words.contains(&verb.as_str()))
}

/// Whether a command follows the key without `--`, as it does for `flock`.
fn lacks_separator(error: &clap::Error) -> bool {
    let is_given = |word: &str| std::env::args_os().any(|argument| argument == word);
    let unexpected = error.get(ContextKind::InvalidArg);
    let is_word = matches!(unexpected, Some(ContextValue::String(text)) if !text.starts_with('-'));
    error.kind() == ErrorKind::UnknownArgument
        && is_word
        && ["lock", "elect", "guard", "run"].into_iter().any(is_given)
        && !is_given("--")
}

fn command() -> Command {
    let command = Args::command();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}{}\n{{options}}{{after-help}}",
        groups(&command),
        heading(&command, "Options"),
    );
    command.help_template(template)
}

fn heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

fn groups(command: &Command) -> String {
    let style = command.get_styles().get_literal();
    let widest = command.get_subcommands().map(|verb| verb.get_name().len()).max();
    let width = widest.unwrap_or_default();
    let mut text = String::new();
    for (title, verbs) in GROUPS {
        let _ = writeln!(text, "{}", heading(command, title));
        for verb in verbs.iter().filter_map(|name| command.find_subcommand(name)) {
            let (name, about) = (verb.get_name(), verb.get_about().cloned().unwrap_or_default());
            let _ =
                writeln!(text, "  {style}{name}{style:#}{:1$}  {about}", "", width - name.len());
        }
        text.push('\n');
    }
    text
}

pub(super) fn print_completions(args: &CompletionsArgs) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Args::command(), "leasehold", &mut script);
    match std::io::Write::write_all(&mut std::io::stdout(), &script) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(CliError::Io(error)),
        _ => Ok(ExitCode::SUCCESS),
    }
}

pub(super) fn write_manual(args: &ManArgs) -> Result<ExitCode, CliError> {
    std::fs::create_dir_all(&args.dir).map_err(CliError::Io)?;
    clap_mangen::generate_to(Args::command(), &args.dir).map_err(CliError::Io)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_is_in_one_group() {
        let command = Args::command();
        let mut verbs: Vec<_> = command.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, verbs)| *verbs).copied().collect();
        verbs.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, verbs);
    }

    #[test]
    fn the_description_is_sound() {
        command().debug_assert();
    }
}
