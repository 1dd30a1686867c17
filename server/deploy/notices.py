#!/usr/bin/env python3
"""Prints the licence texts of everything that is linked into some packages, or fails if one is missing.

Usage: notices.py MACHINE[,MACHINE] PACKAGE...
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LICENCE = re.compile(r"(\w+-)?(licen[cs]e|copying)(?!.*\.rs$)", re.IGNORECASE)
NOTICE = re.compile(r"(notice|copyright)(\.txt|\.md)?$", re.IGNORECASE)
# Crates that are published without their repository's licence file, and a sibling that has it.
SIBLINGS = {"tonic-prost": "tonic"}
# That text names no author, so ours is the same as anybody's.
APACHE = "Used under the Apache License 2.0, whose text is in LICENSE-APACHE.\n"


def cargo(*arguments: str) -> str:
    """Returns the output of a cargo command in the workspace."""
    return subprocess.check_output(["cargo", "--locked", *arguments], cwd=ROOT, encoding="utf-8")


def texts(directory: Path, licence: str) -> str:
    """Returns a crate's licences and notices, including those of code that it bundles."""
    files = sorted(path for path in directory.rglob("*") if path.is_file())
    found = [path for path in files if LICENCE.match(path.name) or NOTICE.match(path.name)]
    parts = [path.read_text(encoding="utf-8", errors="replace") for path in found]
    if not any(path.parent == directory and LICENCE.match(path.name) for path in found):
        if "Apache-2.0" not in licence.split(" OR ") or " AND " in licence:
            sys.exit(f"{directory.name} has no text of its licence, {licence}: see {__file__}")
        parts.insert(0, APACHE)
    return "\n".join(parts)


def notices(machines: list[str], packages: list[str]) -> str:
    """Returns the whole file."""
    triples = [f"{machine}-unknown-linux-gnu" for machine in machines]
    selection = [f"--target={it}" for it in triples] + [f"--package={it}" for it in packages]
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = cargo("metadata", "--format-version=1", *(f"--filter-platform={it}" for it in triples))
    crates = json.loads(metadata)["packages"]
    by_name = {crate["name"]: crate for crate in crates}
    sections = [f"==== Rust's standard library: MIT OR Apache-2.0\n\n{APACHE}"]
    for crate in crates:
        name, version, licence = crate["name"], crate["version"], crate["license"] or "unnamed"
        if crate["source"] and (name, f"v{version}") in linked:
            owner = by_name[SIBLINGS[name]] if name in SIBLINGS else crate
            text = texts(Path(owner["manifest_path"]).parent, licence)
            sections.append(f"==== {name} v{version}: {licence}\n\n{text}")
    return "\n".join(sections)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    sys.stdout.buffer.write(notices(sys.argv[1].split(","), sys.argv[2:]).encode())
