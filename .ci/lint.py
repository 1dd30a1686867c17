#!/usr/bin/env python3
"""Runs the linters on files that release 36b3356 did not have, and on everything in `.ci`.

A file that was only moved is not new. mypy checks source files only, not tests. Files in directories
named `golden` are not linted, and those with stored bytes must never change. Arguments are passed
on to `cargo clippy`.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

BASE = "36b3356"
ROOT = Path(__file__).resolve().parent.parent
# The golden files that describe an interface, which the next release replaces. All others hold
# bytes that a release has stored or sent.
INTERFACES = [
    "bench/tests/compat/golden/*/interface/*",
    "bench/tests/compat/golden/*/*.yaml",
    "client-c/**/golden/*/*",
    "client-rs/grpc/tests/grpc/golden/*/*",
    "client-rs/tests/compat/golden/*/*",
]


def git(*arguments: str) -> list[str]:
    """Returns the names that a git command lists."""
    output = subprocess.run(["git", *arguments], stdout=subprocess.PIPE, text=True, check=True)
    return [name for name in output.stdout.split("\0") if name]


def new_files() -> list[Path]:
    """Returns the new files of the working tree, committed or not."""
    added = git("diff", "-z", "--name-only", "--find-renames", "-l0", "--diff-filter=A", BASE, "--")
    untracked = git("ls-files", "-z", "--others", "--exclude-standard")
    paths = map(Path, sorted({*added, *untracked, *git("ls-files", "-z", ".ci")}))
    return [path for path in paths if "golden" not in path.parts and path.is_file()]


def rustfmt(files: list[Path]) -> bool:
    """Gives rustfmt each file as input: given a path, it would also check the file's modules."""
    passed = True
    for file in files:
        text = file.read_bytes()
        command = ["rustfmt", "--edition", "2024"]
        result = subprocess.run(command, input=text, stdout=subprocess.PIPE, check=False)
        if result.returncode != 0 or result.stdout != text:
            print(f"{file}: not formatted; run `make fix`")
            passed = False
    return passed


def sources(span: dict[str, Any]) -> Iterator[Path]:
    """Yields the file of a diagnostic's span, then those of the macro calls that led to it."""
    yield Path(os.path.normpath(span["file_name"]))
    if span["expansion"]:
        yield from sources(span["expansion"]["span"])


def clippy(files: list[Path]) -> bool:
    """Lints the workspace. `--all-targets` leaves out the test programs with `test = false`."""
    return clippy_targets(files, "--all-targets") and clippy_targets(files, "--test=*")


def clippy_targets(files: list[Path], targets: str) -> bool:
    """Fails on warnings in `files`, and on compile errors anywhere."""
    command = ["cargo", "clippy", "--locked", "--workspace", targets, *sys.argv[1:]]
    command += ["--message-format=json", "--", "--cap-lints=warn"]
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    findings: set[str] = set()
    for record in map(json.loads, result.stdout.splitlines()):
        if record["reason"] != "compiler-message":
            continue
        message = record["message"]
        spans = [span for span in message["spans"] if span["is_primary"]]
        is_new = any(file in files for span in spans for file in sources(span))
        if is_new or message["level"] == "error":
            findings.add(message["rendered"])
    print(*sorted(findings), sep="", end="")
    return result.returncode == 0 and not findings


def golden() -> bool:
    """Fails if stored bytes were changed, moved or deleted after the commit that added them."""
    stored = ["--", "*/golden/*", *(f":(exclude,glob){pattern}" for pattern in INTERFACES)]
    additions = git("log", "-z", "--format=%H", "--diff-filter=A", f"{BASE}..", *stored)
    diff = ["diff", "-z", "--name-only", "--no-renames", "--diff-filter=a"]
    changed = {name for commit in [BASE, *additions] for name in git(*diff, commit, *stored)}
    for name in sorted(changed):
        print(f"{name}: golden files of stored data are only ever added; new bytes need a new version")
    return not changed


def python_tool(files: list[Path], *command: str) -> bool:
    """Runs a tool of this interpreter's environment on `files`."""
    arguments = [sys.executable, "-m", *command, *map(str, files)]
    return subprocess.run(arguments, check=False).returncode == 0


def ruff(files: list[Path]) -> bool:
    """Checks ruff's default rules."""
    return python_tool(files, "ruff", "check", "--no-cache", "--line-length=100", "--target-version=py315")


def mypy(files: list[Path]) -> bool:
    """Checks types. Imported modules are read, but their errors are not reported."""
    options = ["--strict", "--follow-imports=silent", "--cache-dir=target/mypy"]
    return python_tool(files, "mypy", *options)


def node_tool(files: list[Path], name: str, *options: str) -> bool:
    """Runs a tool that `make lint` has installed with npm on `files`."""
    arguments = [f"target/tools/js/node_modules/.bin/{name}", *options, *map(str, files)]
    return subprocess.run(arguments, check=False).returncode == 0


def eslint(files: list[Path]) -> bool:
    """Checks ESLint's recommended rules."""
    return node_tool(files, "eslint", "--config", ".ci/eslint.config.cjs", "--max-warnings", "0")


def tsc(files: list[Path]) -> bool:
    """Checks the types in JSDoc comments."""
    options = ["--allowJs", "--checkJs", "--strict", "--noEmit", "--target", "es2022"]
    return node_tool(files, "tsc", *options)


def is_shell(file: Path) -> bool:
    """Recognises a shell script by its suffix or its first line."""
    return file.suffix == ".sh" or bool(re.match(rb"#!.*\b(ba|da)?sh\b", file.read_bytes()))


def installed_tool(files: list[Path], name: str, *options: str) -> bool:
    """Runs a tool from the PATH on `files`."""
    if not shutil.which(name):
        print(f"{name} is missing: put it on the PATH, or run .ci/install")
        return False
    return subprocess.run([name, *options, *map(str, files)], check=False).returncode == 0


def shellcheck(files: list[Path]) -> bool:
    """Checks ShellCheck's default rules."""
    return installed_tool(files, "shellcheck", "--external-sources")


def actionlint(files: list[Path]) -> bool:
    """Checks GitHub workflows and the scripts in them."""
    return installed_tool(files, "actionlint")


def main() -> int:
    """Runs all checks, even after one has failed."""
    os.chdir(ROOT)
    os.environ["MYPYPATH"] = "client-c/python"
    os.environ["PATH"] = f"{ROOT}/target/tools/lint/bin:{os.environ['PATH']}"
    try:
        files = new_files()
    except subprocess.CalledProcessError:
        sys.exit(f"commit {BASE} is needed; in a shallow clone, run `git fetch --unshallow`")
    rust = [file for file in files if file.suffix == ".rs"]
    python = [file for file in files if file.suffix in {".py", ".pyi"}]
    typed = [file for file in python if "tests" not in file.parts]
    scripts = [file for file in files if file.suffix == ".js"]
    shell = [file for file in files if is_shell(file)]
    workflows = [file for file in files if file.match(".github/workflows/*.y*ml")]
    status = int(not golden())
    quick = [(rustfmt, rust), (ruff, python), (mypy, typed), (eslint, scripts), (tsc, scripts)]
    for check, inputs in [*quick, (shellcheck, shell), (actionlint, workflows), (clippy, rust)]:
        passed = not inputs or check(inputs)
        print(
            f"{check.__name__}: {len(inputs)} new files, {'ok' if passed else 'FAILED'}", flush=True
        )
        status |= not passed
    return status


if __name__ == "__main__":
    sys.exit(main())
