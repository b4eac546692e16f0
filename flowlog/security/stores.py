"""Reads private keys and certificates from PEM and PKCS12 stores. The content tells the format."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

JAVA_MAGIC: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
"""The first bytes of JKS and JCEKS files."""
BEGIN: Final = b"-----BEGIN "
_PEM_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)

Contents = tuple[bytes, ...]


class Store:
    """Files, folders of files and PEM text that together hold certificates, and perhaps a key.

    `read` gives the contents, which the other methods parse. All raise ConfigError.
    """

    def __init__(
        self, *paths: str | Path, text: str = "", password: str = "", setting: str = ""
    ) -> None:
        """`setting` names where the path came from, for errors."""
        if any(BEGIN.decode() in str(path) for path in paths):  # Other errors would quote the key.
            raise ConfigError(
                f"{setting or 'a TLS setting'} has PEM text in place of a file's path",
                hint="put the text in a file, and give its path",
            )
        self._paths = tuple(dict.fromkeys(Path(path).expanduser() for path in paths if path))
        self._text = text
        self._password = password
        self._setting = setting

    def __bool__(self) -> bool:
        return bool(self._paths or self._text)

    def __str__(self) -> str:
        if not self._paths:
            return "the PEM text in the settings"
        return f"{self._setting}=".lstrip("=") + ", ".join(map(str, self._paths))

    def read(self) -> Contents:
        """The content of each file, then the text."""
        try:
            files = (file for path in self._paths for file in _files(path))
            return (*(file.read_bytes() for file in files), self._text.encode())
        except OSError as error:
            raise ConfigError(f"cannot load {self}: {error.strerror}") from None

    def certificates(self, contents: Contents) -> bytes:
        """All certificates as PEM. They are not parsed: public bundles have some that break rules."""
        blocks = [block for label, block in self._blocks(contents) if label == b"CERTIFICATE"]
        if not blocks:
            raise ConfigError(f"cannot load {self}: it has no certificate")
        return b"".join(blocks)

    def key(self, contents: Contents) -> PrivateKeyTypes:
        """The first private key."""
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        for label, block in self._blocks(contents):
            if label.endswith(b"PRIVATE KEY"):
                is_encrypted = label.startswith(b"ENCRYPTED") or b",ENCRYPTED" in block
                with self.parsing():
                    password = self._password.encode() if is_encrypted else None
                    return load_pem_private_key(block, password)
        raise ConfigError(f"cannot load {self}: it has no private key")

    @contextmanager
    def parsing(self) -> Iterator[None]:
        """Turns the errors of parsers into one that names this store."""
        from cryptography.exceptions import UnsupportedAlgorithm

        try:
            yield
        except ValueError, TypeError, UnsupportedAlgorithm:
            raise self._damage() from None

    def _blocks(self, contents: Contents) -> Iterator[tuple[bytes, bytes]]:
        """Each PEM block with its label."""
        for content in filter(None, contents):
            if content.startswith(JAVA_MAGIC):
                raise self._java_error()
            pem = content if BEGIN in content else self._pkcs12_as_pem(content)
            blocks = _PEM_BLOCK.findall(pem)
            if len(blocks) != pem.count(BEGIN):
                raise self._damage()
            for label, body in blocks:
                if b":" not in body:  # A properties file joins the lines with spaces.
                    body = b"\n%s\n" % b"\n".join(body.split())
                yield label, b"-----BEGIN %s-----%s-----END %s-----\n" % (label, body, label)

    def _pkcs12_as_pem(self, content: bytes) -> bytes:
        from cryptography.hazmat.primitives import serialization as formats
        from cryptography.hazmat.primitives.serialization.pkcs12 import load_key_and_certificates

        with self.parsing():
            key, own, others = load_key_and_certificates(content, self._password.encode() or None)
        pem = formats.Encoding.PEM
        pkcs8 = formats.PrivateFormat.PKCS8
        blocks = [certificate.public_bytes(pem) for certificate in (own, *others) if certificate]
        blocks += [key.private_bytes(pem, pkcs8, formats.NoEncryption())] if key else []
        return b"".join(blocks)

    def _damage(self) -> ConfigError:
        return ConfigError(
            f"cannot load {self}: it is damaged, or its password is wrong or missing",
            hint="keys and certificates must be in PEM or PKCS12 format",
        )

    def _java_error(self) -> ConfigError:
        path = self._paths[0]
        source = shlex.quote(str(path))
        target = shlex.quote(f"{path.with_suffix('')}-new.p12")
        return ConfigError(
            f"cannot load {self}: it is a JKS store, which only Java reads",
            hint="convert it to PKCS12, and name the new file in the settings",
            try_command=f"keytool -importkeystore -srckeystore {source} -destkeystore {target}"
            " -deststoretype PKCS12",
        )


def _files(path: Path) -> list[Path]:
    """The file itself, or a folder's certificates as OpenSSL names them: a hash and a number."""
    return sorted(path.glob("????????.[0-9]")) if path.is_dir() else [path]
