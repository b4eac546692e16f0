"""Reads private keys and certificates from PEM and PKCS12 stores. The content tells the format."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
    from cryptography.x509 import Certificate

JAVA_MAGIC: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
"""The first bytes of JKS and JCEKS files."""
_PEM_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)


class Store:
    """Files, folders of files and PEM text that together hold certificates, and perhaps a key."""

    def __init__(
        self, *paths: str | Path, text: str = "", password: str = "", setting: str = ""
    ) -> None:
        """`setting` names where the path came from, for errors."""
        self._setting = setting
        self.paths = tuple(Path(path).expanduser() for path in paths if path)
        self._text = text
        self._password = password

    def __bool__(self) -> bool:
        return bool(self.paths or self._text)

    def __str__(self) -> str:
        if not self.paths:
            return "the PEM text in the settings"
        return f"{self._setting}=".lstrip("=") + ", ".join(map(str, self.paths))

    def read(self) -> tuple[bytes, ...]:
        """The content of each file, then the text. Raises ConfigError."""
        try:
            files = (file for path in self.paths for file in _files(path))
            return (*(file.read_bytes() for file in files), self._text.encode())
        except OSError as error:
            raise ConfigError(f"cannot load {self}: {error.strerror}") from None

    def parse(
        self, contents: tuple[bytes, ...]
    ) -> tuple[PrivateKeyTypes | None, list[Certificate]]:
        """The first key, and the certificates: at least one. Raises ConfigError."""
        from cryptography.exceptions import UnsupportedAlgorithm

        keys: list[PrivateKeyTypes] = []
        certificates: list[Certificate] = []
        for content in filter(None, contents):
            if content.startswith(JAVA_MAGIC):
                raise self._java_error()
            parse = self._parse_pem if b"-----BEGIN " in content else self._parse_pkcs12
            try:
                parse(content, keys, certificates)
            except (ValueError, TypeError, UnsupportedAlgorithm):
                raise ConfigError(
                    f"cannot load {self}: it is damaged, or its password is wrong or missing",
                    hint="keys and certificates must be in PEM or PKCS12 format",
                ) from None
        if not certificates:
            raise ConfigError(f"cannot load {self}: it has no certificate")
        return keys[0] if keys else None, certificates

    def _parse_pem(
        self, content: bytes, keys: list[PrivateKeyTypes], certificates: list[Certificate]
    ) -> None:
        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        blocks = _PEM_BLOCK.findall(content)
        if len(blocks) != content.count(b"-----BEGIN "):
            raise ValueError("the file is cut short")
        for label, body in blocks:
            if b":" not in body:  # A properties file joins the lines with spaces.
                body = b"\n%s\n" % b"\n".join(body.split())
            block = b"-----BEGIN %s-----%s-----END %s-----\n" % (label, body, label)
            if label == b"CERTIFICATE":
                certificates.append(x509.load_pem_x509_certificate(block))
            elif label.endswith(b"PRIVATE KEY"):
                is_encrypted = label.startswith(b"ENCRYPTED") or b",ENCRYPTED" in body
                password = self._password.encode() if is_encrypted else None
                keys.append(load_pem_private_key(block, password))

    def _parse_pkcs12(
        self, content: bytes, keys: list[PrivateKeyTypes], certificates: list[Certificate]
    ) -> None:
        from cryptography.hazmat.primitives.serialization import pkcs12

        key, own, others = pkcs12.load_key_and_certificates(
            content, self._password.encode() or None
        )
        keys += [key] if key else []
        certificates += [own, *others] if own else others

    def _java_error(self) -> ConfigError:
        path = self.paths[0]
        source, target = shlex.quote(str(path)), shlex.quote(f"{path.with_suffix('')}-new.p12")
        return ConfigError(
            f"cannot load {self}: it is a JKS store, which only Java reads",
            hint="convert it to PKCS12, and name the new file in the settings",
            try_command=f"keytool -importkeystore -srckeystore {source} -destkeystore {target}"
            " -deststoretype PKCS12",
        )


def _files(path: Path) -> list[Path]:
    """The file itself, or a folder's certificates as OpenSSL names them: a hash and a number."""
    return sorted(path.glob("????????.[0-9]")) if path.is_dir() else [path]
