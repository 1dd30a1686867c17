//! The JDK, the library's jar, and programs that use the jar.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;
use std::{env, fs};

use tempfile::TempDir;

use super::{output_dir, scratch_dir};
use crate::command::{Printed as _, Run as _};
use crate::documents::root;
use crate::{process, skip};

/// The oldest release of Java that the library supports.
pub const RELEASE: u32 = 25;

/// Returns whether Maven and a recent JDK are installed. If not, reports the calling test as skipped.
pub fn installed() -> bool {
    let version = tool("javac").arg("--version").output().ok().and_then(|it| release_of(&it));
    let is_recent = version >= Some(RELEASE);
    if !is_recent {
        skip::missing(&format!("JDK {RELEASE} or later"));
    }
    is_recent && skip::installed(&["mvn"])
}

/// Reads the output of `javac --version`.
fn release_of(output: &Output) -> Option<u32> {
    output.stdout().split([' ', '.', '-', '\n']).nth(1)?.parse().ok()
}

/// Returns a program of the JDK, from `JAVA_HOME` or the `PATH`.
pub fn tool(name: &str) -> Command {
    let in_home = env::var_os("JAVA_HOME").map(|home| Path::new(&home).join("bin").join(name));
    Command::new(in_home.unwrap_or_else(|| name.into()))
}

/// Returns a command for a target of the library's Makefile, with the native library that was built
/// with the running program. The command needs the directory until it has ended.
pub fn make(target: &str, scratch: &Path) -> Command {
    // Every JVM unpacks the library, and most of a debug build is debug information.
    let stripped = scratch.join("stripped.so");
    let built = process::tool("libleasehold_c.so").expect("the C library is built");
    Command::new("strip").arg("-o").arg(&stripped).arg(built).succeeds();
    let mut make = Command::new("make");
    make.arg("-C").arg(root().join("client-c/java")).arg(target).env_remove("MAKEFLAGS");
    make.arg(format!("LIBRARY={}", stripped.display()));
    make
}

/// Builds the jar once.
pub fn jar() -> &'static Path {
    static JAR: OnceLock<PathBuf> = OnceLock::new();
    JAR.get_or_init(|| {
        let dir = output_dir("java");
        let draft = scratch_dir(&dir);
        make("jar", draft.path()).arg(format!("OUT={}", draft.path().display())).succeeds();
        // Another test program may be using the previous jar.
        let jar = dir.join("leasehold.jar");
        fs::rename(draft.path().join("leasehold.jar"), &jar).expect("make has built the jar");
        jar
    })
}

/// Compiled classes, which are deleted when this value is dropped.
#[derive(Debug)]
pub struct Program(TempDir);

/// Compiles source files against the jar. Warnings are errors.
pub fn build(sources: &[PathBuf]) -> Program {
    let classes = scratch_dir(&output_dir("java"));
    let mut javac = tool("javac");
    javac.args(["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror"]);
    javac.arg(format!("--release={RELEASE}")).arg("-cp").arg(jar());
    javac.arg("-d").arg(classes.path()).args(sources).succeeds();
    Program(classes)
}

impl Program {
    /// Returns `java` with the class path set. Add options, the main class and its arguments.
    pub fn jvm(&self) -> Command {
        let mut java = tool("java");
        // A killed JVM would leave its performance data behind in `/tmp`.
        java.args(["--enable-native-access=ALL-UNNAMED", "-XX:-UsePerfData", "-cp"]);
        java.arg(format!("{}:{}", jar().display(), self.0.path().display()));
        java
    }

    /// Returns a command that runs a class, in a JVM that needs little processor time to start.
    pub fn command(&self, class: &str) -> Command {
        let mut java = self.jvm();
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-ea", class]);
        java
    }
}
