"""Where a cluster is, and who this client is: from arguments, the address and the environment."""

from __future__ import annotations

import os
from typing import Union

from ._arguments import text

# `X | Y` cannot be evaluated before Python 3.10.
File = Union[str, "os.PathLike[str]", None]

_DEFAULT_ADDRESS = "127.0.0.1:7400"
_IDENTITY = ("cert", "cert-key", "access-token-file")
_FILES = ("ca", *_IDENTITY)


def resolve(address: str | None, given: dict[str, File]) -> tuple[bytes, list[bytes]]:
    """Returns the address, and further settings for `leasehold_open_with`.

    given: by the names of the address's options; None where nothing was given
    """
    own = os.environ.get("LEASEHOLD_ENDPOINTS")
    encoded = text("address", own or _DEFAULT_ADDRESS if address is None else address)
    options = encoded.partition(b"?")[2].split(b"&")
    in_address = {option.partition(b"=")[0].decode(errors="replace") for option in options}
    inherited: set[str] = set()
    # The variables describe one cluster, and other nodes may belong to another.
    if address in (None, own):
        if "cluster" not in in_address:
            inherited.add("cluster")
        if in_address.isdisjoint(_FILES):
            inherited.add("ca")
            # A node refuses a client with two identities.
            if all(given[name] is None for name in _IDENTITY):
                inherited.update(_IDENTITY)
    settings = []
    for name, value in given.items():
        if value is None and name in inherited:
            value = os.environ.get("LEASEHOLD_" + name.upper().replace("-", "_"))
        if value:
            settings.append(text(name, f"{name}={os.fspath(value)}"))
    return encoded, settings
