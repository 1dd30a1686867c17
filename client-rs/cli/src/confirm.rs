//! The question before what cannot be undone.
//!
//! It is asked on a terminal. A script cannot answer, and whoever wrote it has decided already, so
//! nothing is asked there.

use std::io::{IsTerminal, stderr, stdin};
use std::time::Duration;

use leasehold_log::STDERR;

use super::exit::CliError;
use super::hint;

/// Whether to ask; for the verbs that do.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(super) struct Confirm {
    /// Do not ask for confirmation, which is the default without a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Confirm {
    /// Whether `ask` will ask.
    pub(super) fn is_needed(self) -> bool {
        !self.yes && stdin().is_terminal() && stderr().is_terminal()
    }

    /// Says what will happen and asks whether to go on; anything but `y` and `yes` is a no.
    pub(super) fn ask(self, consequence: &str) -> Result<(), CliError> {
        if !self.is_needed() {
            return Ok(());
        }
        hint(consequence);
        STDERR.send("Continue? [y/N] ".to_owned());
        STDERR.wait(Duration::MAX);
        let mut answer = String::new();
        stdin().read_line(&mut answer).map_err(CliError::Io)?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(CliError::Usage("not confirmed; nothing was done".to_owned())),
        }
    }
}
