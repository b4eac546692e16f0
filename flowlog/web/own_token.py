"""A port's own token: it is made at the start, and kept in a file that only its owner can read.

A process that has a login to the cluster, and no token in `[http]`, makes one. It admits the programs
of the same user of the machine that have no password, such as those with a client certificate.
"""

from __future__ import annotations

import os
import secrets
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from flowlog.errors import ConfigError

_BYTES_MAX: Final = 200


class OwnToken:
    """The token of the port at one address, and its file."""

    def __init__(self, host: str, port: int, folder: Path | None) -> None:
        """Write the file into `folder`, or into a new temporary folder.

        Raises:
            ConfigError: the file cannot be written.
        """
        self.text = _prefix(host, port) + secrets.token_urlsafe(24)
        self._has_own_folder = folder is None
        try:
            folder = folder or Path(tempfile.mkdtemp(prefix="flowlog-"))
            folder.mkdir(0o700, parents=True, exist_ok=True)
            self.path = folder.absolute() / f"port-{port}.token"
            self.path.unlink(missing_ok=True)
            descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with open(descriptor, "w", encoding="ascii") as file:
                file.write(self.text + "\n")
        except OSError as error:
            raise ConfigError(
                f"cannot write the token of port {port}: {error}",
                hint="make the folder writable, or set token_file in [http]",
            ) from None

    def remove(self) -> None:
        with suppress(OSError):
            self.path.unlink()
            if self._has_own_folder:
                self.path.parent.rmdir()


def read_own_token(path: str, host: str, port: int) -> str:
    """The token in the file, if it is that of the port at this address; otherwise "".

    The server names the file. So it must not get another port's token, or any other file's content.
    """
    try:
        if not os.path.isfile(path):
            return ""
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        with open(descriptor, "rb", buffering=0) as file:
            text = (file.read(_BYTES_MAX) or b"").decode("ascii").strip()
    except OSError, ValueError:
        return ""
    return text if text.startswith(_prefix(host, port)) and text.isprintable() else ""


def _prefix(host: str, port: int) -> str:
    return f"flowlog@{host}:{port}/"
