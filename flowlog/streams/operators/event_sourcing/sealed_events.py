"""Event sourcing: encrypts events with AES-256-GCM, so that deleting a secret erases them.

**Boundary:** this is the stored format of an erasable aggregate.

    an event's value:    nonce, 12 bytes | encrypted JSON | tag, 16 bytes
    authenticated too:   the event's version as text | ":" | the aggregate's key
    its metadata:        the same in the header `SEALED_METADATA`, with "metadata " before the version
    a secret's record:   epoch as text | ":" | the aggregate's key  ->  32 bytes, or none once destroyed

The erasure epoch is the number of the key's last erasure, or 0. Events and outcomes have it in the
header `ERASURE_EPOCH`.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from flowlog.streams.errors import StateError
from flowlog.streams.records import Headers

from .command_records import METADATA, VERSION

ERASURE_EPOCH: Final = "flowlog.secret"
SEALED_METADATA: Final = "flowlog.sealed-metadata"
DESTROYED: Final = b""
"""Not a delete, which compaction would remove: a destroyed secret must differ from a lost one."""
SECRET_BYTES: Final = 32
NONCE_BYTES: Final = 12
_OF_METADATA: Final = b"metadata "


class Keyring(NamedTuple):
    """The functions that give a `Decider` the secrets for encrypting events.

    erasure_epoch_of: returns the erasure epoch in which a key is now.
    find: returns the secret of a key and an erasure epoch, or `DESTROYED`; see `EventSecrets.find`.
    """

    erasure_epoch_of: Callable[[bytes], int]
    find: Callable[[bytes, int], bytes]
    random_bytes: Callable[[int], bytes]


def secret_name(key: bytes, erasure_epoch: int) -> bytes:
    """The key of a secret's record."""
    return b"%d:%s" % (erasure_epoch, key)


def erasure_epoch_in(headers: Mapping[str, Any]) -> int:
    """The erasure epoch of an event or an outcome. Those from before `erasable=True` have the first."""
    return int(headers.get(ERASURE_EPOCH) or 0)


def seal(
    secret: bytes,
    random_bytes: Callable[[int], bytes],
    key: bytes,
    version: int,
    event: bytes,
    headers: Headers,
) -> tuple[bytes, Headers]:
    """The stored form of an event and of its headers."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    cipher = AESGCM(secret)
    place = b"%d:%s" % (version, key)

    def encrypted(plain: bytes, authenticated: bytes) -> bytes:
        nonce = random_bytes(NONCE_BYTES)
        return nonce + cipher.encrypt(nonce, plain, authenticated)

    return encrypted(event, place), [
        (SEALED_METADATA, encrypted(value or b"", _OF_METADATA + place))
        if name == METADATA
        else (name, value)
        for name, value in headers
    ]


def unseal(secret: bytes, key: bytes, stored: bytes, headers: Headers) -> tuple[bytes, Headers]:
    """An event's JSON, and its headers with plain metadata.

    Raises StateError, EVENTS_BROKEN, if the secret does not fit.
    """
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    place = b"%s:%s" % (dict(headers).get(VERSION) or b"", key)

    def decrypted(data: bytes, authenticated: bytes) -> bytes:
        return cipher.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], authenticated)

    try:
        cipher = AESGCM(secret)
        return decrypted(stored, place), [
            (METADATA, decrypted(value or b"", _OF_METADATA + place))
            if name == SEALED_METADATA
            else (name, value)
            for name, value in headers
        ]
    except InvalidTag, ValueError:
        raise StateError(
            f"an event of key {key!r} cannot be decrypted with the key's secret",
            code="EVENTS_BROKEN",
            hint="restore the aggregate's topics of events and of secrets from the same backup",
        ) from None


def not_erasable(aggregate: str) -> StateError:
    """The error for an encrypted event in an aggregate that has no secrets."""
    return StateError(
        f"aggregate {aggregate} has encrypted events",
        code="SECRET_MISSING",
        hint="keep erasable=True",
    )
