"""Captures directories that one release's `leaseholdd init` wrote. Needs openssl. See README.md.

Usage: capture_init.py PROGRAMS_DIR OUTPUT_DIR
"""

import base64
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from functools import cache
from pathlib import Path

SIGNED = re.compile(r"-----BEGIN (CERTIFICATE|X509 CRL)-----\n([^-]+)")
# A file in a Kubernetes Secret.
SECRET_FILE = re.compile(r'(?m)^(  "[^"]+": ")([^"]+)')
# Tags of DER.
BIT_STRING, GENERALIZED_TIME, SEQUENCE = 0x03, 0x18, 0x30
# The object identifier of the signatures of a P-384 CA.
ECDSA_WITH_SHA384 = bytes.fromhex("2a8648ce3d040303")


def encode(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    size = len(content).to_bytes(2, "big").lstrip(b"\0")
    prefix = [tag] if len(content) < 0x80 else [tag, 0x80 + len(size)]
    return bytes(prefix) + size + content


def bounds(der: bytes) -> tuple[int, int]:
    """Returns where the content of the first value begins and ends."""
    if der[1] < 0x80:
        return 2, 2 + der[1]
    start = 2 + der[1] - 0x80
    return start, start + int.from_bytes(der[2:start], "big")


def items(sequence: bytes) -> list[bytes]:
    rest, found = sequence[bounds(sequence)[0] :], []
    while rest:
        _, end = bounds(rest)
        found.append(rest[:end])
        rest = rest[end:]
    return found


# Signatures are random, and all copies of a certificate must stay equal.
@cache
def prolong(kind: str, text: str, ca_key: Path) -> str:
    """Returns a certificate or a revocation list that differs only in its end and its signature."""
    signed, algorithm, _ = items(base64.b64decode(text))
    fields, end = items(signed), encode(GENERALIZED_TIME, b"22000101000000Z")
    # The fifth field is a certificate's validity, or the time of a list's next update.
    fields[4] = encode(SEQUENCE, items(fields[4])[0], end) if kind == "CERTIFICATE" else end
    signed = encode(SEQUENCE, *fields)
    digest = "-sha384" if algorithm.endswith(ECDSA_WITH_SHA384) else "-sha256"
    sign = ["openssl", "dgst", digest, "-sign", str(ca_key)]
    signature = encode(BIT_STRING, b"\0", subprocess.check_output(sign, input=signed))
    text = base64.b64encode(encode(SEQUENCE, signed, algorithm, signature)).decode()
    return f"-----BEGIN {kind}-----\n{textwrap.fill(text, 64)}\n"


class Site:
    """A directory of `init`."""

    def __init__(self, programs: Path, root: Path, arguments: str) -> None:
        self.server, self.root = programs / "leaseholdd", root
        root.mkdir()
        self.run(f"init {arguments} --cluster golden --dir .")

    def run(self, *lines: str) -> None:
        for line in lines:
            subprocess.run([self.server, *line.split()], cwd=self.root, env={}, check=True)

    def keep(self, tenant: str) -> None:
        """Copies the tenant's present credentials to `earlier`."""
        shutil.copytree(self.root / "clients" / tenant, self.root / "earlier" / tenant)

    def prolonged(self, path: Path) -> str:
        """Returns the text of a file, in which nothing expires before the year 2200."""
        ca_key = self.root / "ca/ca-key.pem"

        def in_text(text: str) -> str:
            return SIGNED.sub(lambda block: prolong(block[1], block[2], ca_key), text)

        def in_secret(entry: re.Match[str]) -> str:
            text = in_text(base64.b64decode(entry[2]).decode())
            return entry[1] + base64.b64encode(text.encode()).decode()

        if path.parent.name == "secrets":
            return SECRET_FILE.sub(in_secret, path.read_text())
        return in_text(path.read_text())

    def store(self, output: Path) -> None:
        """Copies the files, and lists their modes, which git does not keep."""
        output.mkdir(parents=True)
        modes = ""
        for path in sorted(self.root.rglob("*")):
            name = path.relative_to(self.root)
            modes += f"{path.stat().st_mode & 0o777:o} {name}\n"
            if path.is_dir():
                (output / name).mkdir()
                continue
            text = self.prolonged(path)
            assert str(self.root) not in text, name
            (output / name).write_text(text)
        (output / "modes.txt").write_text(modes)


def withdraw_credentials(site: Site) -> None:
    """Each tenant is named after what happens to its first credential."""
    for tenant in ("renewed", "listed", "revoked", "removed", "reused", "rotated"):
        site.keep(tenant)
    site.run("tenant renew renewed")
    site.run("tenant renew listed", "cert revoke earlier/listed/client.pem --no-apply")
    site.run("tenant revoke revoked --no-apply", "tenant renew revoked")
    site.run("tenant remove removed --no-apply")
    site.run("tenant token rotated", "tenant token rotated --finish --no-apply")
    # After a removal by hand, only the line `#!certificates-since` keeps the certificate out.
    shutil.rmtree(site.root / "clients/reused")
    file = site.root / "nodes/127.0.0.1/permissions.toml"
    file.write_text(file.read_text().replace('[reused]\nlock = ["reused/*"]\n', ""))
    site.run("tenant add reused")


def main() -> None:
    programs, output = (Path(arg).resolve() for arg in sys.argv[1:])
    with tempfile.TemporaryDirectory() as root:
        tenants = "--tenant renewed --tenant listed --tenant revoked --tenant reused"
        site = Site(programs, Path(root, "single"), f"127.0.0.1 {tenants}")
        site.run("tenant add removed", "tenant add rotated --token")
        withdraw_credentials(site)
        site.store(output / "single")

        site = Site(programs, Path(root, "three"), "a b c")
        site.run("node add d", "node remove 4")
        site.store(output / "three")

        # As the Kubernetes manifest prescribes.
        pods = " ".join(f"leasehold-{pod}.leasehold.default.svc" for pod in range(3))
        Site(programs, Path(root, "shared"), f"--shared {pods}").store(output / "shared")

        arguments = "--kubernetes locks --storage memory --tenant app"
        site = Site(programs, Path(root, "kubernetes"), arguments)
        site.store(output / "kubernetes")


if __name__ == "__main__":
    main()
