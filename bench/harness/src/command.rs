//! Runs a command to its end in a test, and reads what it printed.

use std::process::{Command, Output};

use serde_json::Value;

/// Ways to run a command. Each captures the output, and panics if the command cannot start.
pub trait Run {
    /// Runs the command, whatever its exit code.
    fn run(&mut self) -> Output;

    /// Runs the command, which must exit with `code`.
    fn exits(&mut self, code: i32) -> Output;

    /// Runs the command, which must exit with 0.
    #[track_caller]
    fn succeeds(&mut self) -> Output {
        self.exits(0)
    }
}

impl Run for Command {
    #[track_caller]
    fn run(&mut self) -> Output {
        match self.output() {
            Ok(output) => output,
            Err(error) => panic!("{self:?}: {error}"),
        }
    }

    #[track_caller]
    fn exits(&mut self, code: i32) -> Output {
        let output = self.run();
        assert_eq!(
            output.status.code(),
            Some(code),
            "{self:?}: {}\n{}",
            output.status,
            output.text()
        );
        output
    }
}

/// What a command printed. Bytes that are not UTF-8 are replaced.
pub trait Printed {
    /// Returns standard output.
    fn stdout(&self) -> String;

    /// Returns standard error.
    fn stderr(&self) -> String;

    /// Returns standard output, followed by standard error.
    fn text(&self) -> String {
        self.stdout() + &self.stderr()
    }

    /// Parses standard output, which must be one JSON value.
    fn json(&self) -> Value;
}

impl Printed for Output {
    fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}
