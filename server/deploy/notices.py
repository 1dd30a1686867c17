#!/usr/bin/env python3
"""Prints the licence texts of everything that is linked into some packages, or fails if one is missing.

Usage: notices.py MACHINE[,MACHINE] PACKAGE...
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
LICENCE = re.compile(r"(\w+-)?(licen[cs]e|copying)(?!.*\.rs$)", re.IGNORECASE)
NOTICE = re.compile(r"(notice|copyright)(\.txt|\.md)?$", re.IGNORECASE)
# That text names no author, so ours is the same as anybody's.
APACHE = "Used under the Apache License 2.0, whose text is in LICENSE-APACHE.\n"


def cargo(*arguments: str) -> str:
    """Returns the output of a cargo command in the workspace."""
    return subprocess.check_output(["cargo", "--locked", *arguments], cwd=ROOT, encoding="utf-8")


class Crate(NamedTuple):
    """A crate's sources, and what its manifest says about them."""

    directory: Path
    licence: str
    repository: str

    def own_licences(self) -> list[Path]:
        """Returns the licence files at its top, or at the top of a bundled copy of its own repository.

        Those in other directories may cover only somebody else's code.
        """
        places = {self.directory, self.directory / self.repository.rpartition("/")[2]}
        files = (path for place in places for path in place.glob("*") if path.is_file())
        return sorted(path for path in files if LICENCE.match(path.name))

    def is_sibling_of(self, other: Crate) -> bool:
        """Returns whether both come from one repository, under the same licence."""
        is_same_repository = bool(self.repository) and self.repository == other.repository
        return is_same_repository and self.licence == other.licence


def read(files: list[Path]) -> list[str]:
    """Returns the text of each file."""
    return [path.read_text(encoding="utf-8", errors="replace") for path in files]


def missing_licence(crate: Crate, crates: list[Crate]) -> list[str]:
    """Returns the texts for a crate that is published without its licence file."""
    if "Apache-2.0" in crate.licence.split(" OR ") and " AND " not in crate.licence:
        return [APACHE]
    for sibling in filter(crate.is_sibling_of, crates):
        if files := sibling.own_licences():
            return read(files)
    sys.exit(
        f"{crate.directory.name} has no text of its licence, {crate.licence}, "
        f"and neither has another crate of its repository: see {__file__}"
    )


def texts(crate: Crate, crates: list[Crate]) -> str:
    """Returns a crate's licences and notices, including those of code that it bundles."""
    files = sorted(path for path in crate.directory.rglob("*") if path.is_file())
    parts = read([path for path in files if LICENCE.match(path.name) or NOTICE.match(path.name)])
    if not crate.own_licences():
        parts = missing_licence(crate, crates) + parts
    return "\n".join(parts)


def notices(machines: list[str], packages: list[str]) -> str:
    """Returns the whole file."""
    triples = [f"{machine}-unknown-linux-gnu" for machine in machines]
    selection = [f"--target={it}" for it in triples] + [f"--package={it}" for it in packages]
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = cargo("metadata", "--format-version=1", *(f"--filter-platform={it}" for it in triples))
    crates = {
        (package["name"], f"v{package['version']}"): Crate(
            directory=Path(package["manifest_path"]).parent,
            licence=package["license"] or "unnamed",
            repository=re.sub(r"(\.git)?/?$", "", package["repository"] or ""),
        )
        for package in json.loads(metadata)["packages"]
        if package["source"]
    }
    sections = [f"==== Rust's standard library: MIT OR Apache-2.0\n\n{APACHE}"]
    for (name, version), crate in crates.items():
        if (name, version) in linked:
            text = texts(crate, list(crates.values()))
            sections.append(f"==== {name} {version}: {crate.licence}\n\n{text}")
    return "\n".join(sections)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    sys.stdout.buffer.write(notices(sys.argv[1].split(","), sys.argv[2:]).encode())
