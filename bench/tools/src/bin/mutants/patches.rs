//! The faults. Each is a patch, so that the product's source is free of test code.
//!
//! `patches/NAME.patch` is the output of `git diff -U1` below one line that names the broken rule
//! and what must notice: one test of a program, or a program with its arguments.
//!
//! ```text
//! RULE: what it breaks | PACKAGE TARGET TEST
//! RULE: what it breaks | leasehold-sim sim --no-kept --from 0 --seeds 300
//! ```
//!
//! `TARGET` is a test program of the package, or `lib` for its unit tests. `TEST` is the full name of one test or, if
//! it begins with `--`, the program's arguments. Give the simulator a range of seeds, because what one seed does
//! changes with the code.
//!
//! The test must pass in a copy of the workspace, and fail once the patch is applied there. With one line of context,
//! a patch outlasts nearby changes. `make test` fails when it no longer applies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fmt, fs, io};

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/mutants/patches");

const SIMULATOR: &str = "leasehold-sim";

/// One fault.
pub(crate) struct Fault {
    pub(crate) name: String,
    /// The first guarantee that it breaks.
    pub(crate) rule: String,
    pub(crate) breaks: String,
    /// What must notice it.
    pub(crate) program: Program,
}

/// A test program with its arguments.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Program {
    pub(crate) package: String,
    /// The name of its target; `lib` for a crate's unit tests.
    pub(crate) target: String,
    pub(crate) arguments: Vec<String>,
}

impl Program {
    /// Returns whether it may start binaries of other packages.
    pub(crate) fn needs_bins(&self) -> bool {
        match self.package.as_str() {
            "leasehold-protocol" | "leasehold-core" | "leasehold-server" | SIMULATOR => false,
            "leasehold" => self.target != "lib",
            _ => true,
        }
    }

    /// Returns the time after which it counts as hanging.
    pub(crate) fn limit(&self) -> Duration {
        Duration::from_mins(if self.package == SIMULATOR { 30 } else { 5 })
    }

    /// Returns the shortest run that includes `failure`: for the simulator, only that seed.
    pub(crate) fn narrowed_to(&self, failure: &str) -> Self {
        let mut program = self.clone();
        if let Some((seed, _)) = failure.strip_prefix("seed ").and_then(|rest| rest.split_once(':'))
        {
            program.arguments = vec!["--seed".to_owned(), seed.to_owned()];
        }
        program
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let package = self.package.trim_start_matches("leasehold-");
        write!(f, "{package} {} {}", self.target, self.arguments.join(" "))
    }
}

/// Returns the faults of all patches, by name.
pub(crate) fn load() -> io::Result<Vec<Fault>> {
    let entries = fs::read_dir(DIR)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<PathBuf>>>()?;
    paths.sort();
    paths.iter().map(|path| read(path)).collect()
}

fn read(path: &Path) -> io::Result<Fault> {
    let text = fs::read_to_string(path)?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    parse(&name, text.lines().next().unwrap_or_default()).ok_or_else(|| {
        let form = "RULE: what it breaks | PACKAGE TARGET TEST";
        io::Error::other(format!("{}: its first line is not of the form {form:?}", path.display()))
    })
}

fn parse(name: &str, line: &str) -> Option<Fault> {
    let (meaning, test) = line.split_once(" | ")?;
    let (rule, breaks) = meaning.split_once(": ")?;
    let words: Vec<&str> = test.split_whitespace().collect();
    let ([package, target], rest) = words.split_first_chunk()?;
    let arguments = match rest {
        [first, ..] if first.starts_with("--") => rest.to_vec(),
        [test] => vec!["--exact", *test],
        _ => return None,
    };
    let program = Program {
        package: (*package).to_owned(),
        target: (*target).to_owned(),
        arguments: arguments.into_iter().map(str::to_owned).collect(),
    };
    Some(Fault { name: name.to_owned(), rule: rule.to_owned(), breaks: breaks.to_owned(), program })
}

/// A copy of the workspace to which a patch can be applied.
pub(crate) struct Tree {
    pub(crate) path: PathBuf,
}

impl Tree {
    /// Creates the copy, or updates the one of an earlier run. Unchanged files keep their
    /// modification time, so that cargo rebuilds only what changed.
    pub(crate) fn copy(root: &Path, target: &Path) -> io::Result<Self> {
        let path = target.join("tree");
        let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let listed = git(Command::new("git").args(list).current_dir(root))?;
        let listed = String::from_utf8(listed).map_err(io::Error::other)?;
        let names = listed.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from);
        // `git ls-files` also lists files that were deleted from the working tree.
        let names: BTreeSet<PathBuf> = names.filter(|name| root.join(name).is_file()).collect();
        for name in &names {
            let (from, to) = (root.join(name), path.join(name));
            if fs::read(&to).ok() != Some(fs::read(&from)?) {
                fs::create_dir_all(to.parent().unwrap_or(&path))?;
                fs::copy(&from, &to)?;
            }
        }
        remove_others(&path, Path::new(""), &names)?;
        Ok(Self { path })
    }

    /// Applies the patch of that name. Fails if it no longer fits the source.
    pub(crate) fn apply(&self, name: &str) -> io::Result<()> {
        apply(&self.path, name, &[])
    }
}

fn remove_others(root: &Path, dir: &Path, names: &BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let name = dir.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            remove_others(root, &name, names)?;
        } else if !names.contains(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn apply(root: &Path, name: &str, options: &[&str]) -> io::Result<()> {
    let patch = Path::new(DIR).join(format!("{name}.patch"));
    let mut command = Command::new("git");
    command.arg("apply").args(options).arg(patch).current_dir(root);
    // The copy lies inside the repository but is not tracked. Without this, git would silently
    // apply nothing.
    command.env("GIT_CEILING_DIRECTORIES", root.parent().unwrap_or(root));
    git(&mut command).map(drop).map_err(|error| {
        io::Error::other(format!("{name}.patch no longer applies, update it: {error}"))
    })
}

fn git(command: &mut Command) -> io::Result<Vec<u8>> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_patch_applies_to_the_present_source() {
        let faults = load().expect("each has its first line");
        assert!(!faults.is_empty());
        for fault in faults {
            apply(crate::workspace(), &fault.name, &["--check"]).expect("it fits");
        }
    }

    #[test]
    fn a_first_line_names_rule_and_test() {
        let fault = parse("x", "G1: two hold it | leasehold-core lib a::b").expect("well-formed");
        assert_eq!([fault.name, fault.rule, fault.breaks], ["x", "G1", "two hold it"]);
        assert_eq!(fault.program.to_string(), "core lib --exact a::b");
        assert_eq!(fault.program.narrowed_to("a::b").to_string(), "core lib --exact a::b");
        for wrong in ["", "G1 | a b c", "G1: x", "G1: x | a b", "G1: x | a b c d", "diff --git"] {
            assert!(parse("x", wrong).is_none(), "{wrong:?}");
        }
    }

    #[test]
    fn the_simulator_takes_seeds_and_repeats_the_one_that_failed() {
        let fault = parse("x", "G8: y | leasehold-sim sim --seeds 300").expect("well-formed");
        assert_eq!(fault.program.to_string(), "sim sim --seeds 300");
        assert_eq!(fault.program.narrowed_to("seed 44: G8").to_string(), "sim sim --seed 44");
    }
}
