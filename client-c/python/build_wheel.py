"""Builds the wheel: the package, with the C library inside. `pip` runs this file.

It uses Python's standard library alone, so that the build works without a network. `make` builds
the C library; PROFILE and CARGO_TARGET_DIR have the same meaning as there.
"""

from __future__ import annotations

import base64
import hashlib
import platform
import re
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
C_PACKAGE = HERE.parent
LICENSES = ["LICENSE-MIT", "LICENSE-APACHE"]
# The architectures that `make dist` can build for on another machine, by their numbers in ELF.
MACHINES = {62: "x86_64", 183: "aarch64"}

METADATA = """\
Metadata-Version: 2.1
Name: leasehold
Version: {version}
Summary: Client of Leasehold, a distributed lock service: leases, fencing tokens, elections
License: MIT OR Apache-2.0
Requires-Python: >=3.15
Description-Content-Type: text/markdown

{readme}"""

WHEEL = """\
Wheel-Version: 1.0
Generator: leasehold
Root-Is-Purelib: false
Tag: {tag}
"""


def build_wheel(
    wheel_directory: str, config_settings: object = None, metadata_directory: object = None
) -> str:
    """Writes the wheel and returns its name, as PEP 517 says."""
    header = (C_PACKAGE / "include/leasehold.h").read_text()
    version = re.search('LEASEHOLD_VERSION "(.*)"', header)[1]
    soname, library = build_library()
    tag = f"py3-none-{platform_of(library)}"
    package = [*(HERE / "leasehold").glob("*.py"), HERE / "leasehold/py.typed"]
    info = f"leasehold-{version}.dist-info"
    files = {f"leasehold/{path.name}": path.read_bytes() for path in sorted(package)}
    files[f"leasehold/{soname}"] = library
    files.update((f"{info}/{name}", (C_PACKAGE.parent / name).read_bytes()) for name in LICENSES)
    notices = [sys.executable, C_PACKAGE.parent / "server/deploy/notices.py", machine_of(library)]
    files[f"{info}/THIRD-PARTY.txt"] = subprocess.check_output([*notices, "leasehold-c"])
    readme = (HERE / "README.md").read_text()
    files[f"{info}/METADATA"] = METADATA.format(version=version, readme=readme).encode()
    files[f"{info}/WHEEL"] = WHEEL.format(tag=tag).encode()
    files[f"{info}/entry_points.txt"] = b"[pytest11]\nleasehold = leasehold._pytest\n"
    files[f"{info}/RECORD"] = record(files, f"{info}/RECORD")
    name = f"leasehold-{version}-{tag}.whl"
    with zipfile.ZipFile(Path(wheel_directory, name), "w", zipfile.ZIP_DEFLATED) as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)  # without the time, so that equal builds are equal files
            entry.external_attr = 0o644 << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return name


def build_library() -> tuple[str, bytes]:
    """Returns the shared library and its soname."""
    with tempfile.TemporaryDirectory() as root:
        subprocess.run(
            ["make", "-C", C_PACKAGE, "install", f"DESTDIR={root}", "PREFIX=/usr", "LIBDIR=/lib"],
            check=True,
        )
        (path,) = Path(root, "lib").glob("libleasehold.so.?")
        return path.name, path.read_bytes()


def platform_of(library: bytes) -> str:
    """The systems on which the library runs: those with the glibc that it needs, or a newer one."""
    needed = max(int(minor) for minor in re.findall(rb"GLIBC_2\.(\d+)\0", library))
    return f"manylinux_2_{needed}_{machine_of(library)}"


def machine_of(library: bytes) -> str:
    """The architecture for which the library was built."""
    return MACHINES.get(int.from_bytes(library[18:20], "little"), platform.machine())


def record(files: dict[str, bytes], own_path: str) -> bytes:
    """The list of all files with their hashes."""
    lines = []
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        lines.append(f"{path},sha256={digest},{len(content)}\n")
    return "".join([*lines, f"{own_path},,\n"]).encode()
