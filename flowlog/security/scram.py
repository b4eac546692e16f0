"""SCRAM's mechanisms as Kafka numbers them, and the salted password that stands for a password."""

from __future__ import annotations

import hashlib
import secrets
from base64 import b64encode
from typing import Final, NamedTuple

from flowlog.errors import ConfigError

ITERATIONS: Final = 8192
ITERATIONS_MIN: Final = 4096
ITERATIONS_MAX: Final = 16384
"""Kafka's bounds, both inclusive."""
SALT_BYTES: Final = 24


class Scram(NamedTuple):
    """A SCRAM mechanism: its name, Kafka's number for it, and its hash function."""

    name: str
    number: int
    digest: str

    def salted_password(self, password: str, salt: bytes, iterations: int) -> bytes:
        """As Kafka's clients do, this takes the password's UTF-8 without normalising it."""
        return hashlib.pbkdf2_hmac(self.digest, password.encode(), salt, iterations)


SCRAMS: Final = {
    scram.name: scram
    for scram in (Scram("SCRAM-SHA-256", 1, "sha256"), Scram("SCRAM-SHA-512", 2, "sha512"))
}
SCRAMS_BY_NUMBER: Final = {scram.number: scram for scram in SCRAMS.values()}


def new_salt() -> bytes:
    return secrets.token_bytes(SALT_BYTES)


def initial_user_line(name: str, password: str, mechanism: str = "SCRAM-SHA-512") -> str:
    """A line for the broker's `sasl.scram.initial.users.file`. Keep it as secret as the password."""
    if not name or not name.isprintable() or '"' in name:
        raise ConfigError(f"{name!r} cannot be the name of an initial user")
    salt = new_salt()
    salted = SCRAMS[mechanism].salted_password(password, salt, ITERATIONS)
    return (
        f'{mechanism}=[name="{name}",iterations={ITERATIONS},salt="{b64encode(salt).decode()}",'
        f'saltedpassword="{b64encode(salted).decode()}"]'
    )
