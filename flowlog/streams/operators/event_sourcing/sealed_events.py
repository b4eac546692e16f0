"""Event sourcing: encrypts events with AES-256-GCM, so that deleting a secret erases them.

**Boundary:** this is the stored format of an erasable aggregate.

    an event's value:    nonce, 12 bytes | encrypted JSON | tag, 16 bytes
    authenticated too:   the event's version as text | ":" | the aggregate's key
    a secret's record:   era as text | ":" | the aggregate's key  ->  32 bytes, or none once destroyed

The era is the number of the key's last erasure, or 0. Events and outcomes have it in the header `ERA`.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from flowlog.streams.errors import StateError

from .command_records import VERSION

ERA: Final = "flowlog.secret"
DESTROYED: Final = b""
"""Not a delete, which compaction would remove: a destroyed secret must differ from a lost one."""
SECRET_BYTES: Final = 32
NONCE_BYTES: Final = 12


class Keyring(NamedTuple):
    """The functions that give a `Decider` the secrets for encrypting events.

    era_of: returns the era in which a key is now.
    find: returns the secret of a key and an era, or `DESTROYED`; see `EventSecrets.find`.
    """

    era_of: Callable[[bytes], int]
    find: Callable[[bytes, int], bytes]
    random_bytes: Callable[[int], bytes]


def secret_name(key: bytes, era: int) -> bytes:
    """The key of a secret's record."""
    return b"%d:%s" % (era, key)


def era_in(headers: Mapping[str, Any]) -> int:
    """The era of an event or an outcome. Those from before `erasable=True` have the first."""
    return int(headers.get(ERA) or 0)


def seal(secret: bytes, nonce: bytes, key: bytes, version: int, event: bytes) -> bytes:
    """The stored form of an event."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return nonce + AESGCM(secret).encrypt(nonce, event, b"%d:%s" % (version, key))


def unseal(secret: bytes, key: bytes, stored: bytes, headers: Mapping[str, Any]) -> bytes:
    """An event's JSON. Raises StateError, EVENTS_BROKEN, if the secret does not fit."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    nonce, version = stored[:NONCE_BYTES], headers.get(VERSION) or b""
    try:
        return AESGCM(secret).decrypt(nonce, stored[NONCE_BYTES:], b"%s:%s" % (version, key))
    except (InvalidTag, ValueError):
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
