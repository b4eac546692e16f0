"""SCRAM credentials as metadata records: from a request, or from the file of initial users.

A record holds two keys derived from the password, which cannot be used to log in (RFC 5802).
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import re
from base64 import b64decode
from collections.abc import Sequence
from typing import Final

from flowlog.base.text_files import read_text, user_path
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.security_keys import INITIAL_USERS
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import UserScramCredentialRecord as Credential
from flowlog.errors import ConfigError
from flowlog.security.scram import (
    ITERATIONS,
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    SCRAMS,
    Scram,
    new_salt,
)

FILE_BYTES_MAX: Final = 2**20
_FIELD: Final = re.compile(r'\s*(\w+)=(?:"([^"]*)"|([^,]*))\s*(?:,|$)')

logger = logging.getLogger(__name__)


def credential(
    name: str, scram: Scram, *, salt: bytes, salted: bytes, iterations: int
) -> Credential:
    """The record for a salted password. `scramp` derives these keys only from a plain one."""
    client_key = hmac.digest(salted, b"Client Key", scram.digest)
    stored_key = hashlib.new(scram.digest, client_key).digest()
    server_key = hmac.digest(salted, b"Server Key", scram.digest)
    return Credential(name, scram.number, salt, stored_key, server_key, iterations)


def credential_of_password(
    name: str, scram: Scram, password: str, *, salt: bytes = b"", iterations: int = ITERATIONS
) -> Credential:
    salt = salt or new_salt()
    salted = scram.salted_password(password, salt, iterations)
    return credential(name, scram, salt=salt, salted=salted, iterations=iterations)


def read_initial_users(config: BrokerConfig) -> list[Credential]:
    """The credentials in the file, if the settings name one. Raises FlowlogError."""
    if not (name := (config.text(INITIAL_USERS) or "").strip()):
        return []
    try:
        lines = read_text(user_path(name), max_bytes=FILE_BYTES_MAX).splitlines()
    except OSError as error:
        raise ConfigError(f"{INITIAL_USERS}: cannot read {name}: {error.strerror}") from None
    users = []
    for number, line in enumerate(map(str.strip, lines), 1):
        try:
            users += [_parse(line)] if line and not line.startswith("#") else []
        except ValueError, KeyError:  # Their text may quote the password.
            raise ConfigError(
                f"{name}, line {number}: this is no SCRAM credential",
                hint="write SCRAM-SHA-512=[name=admin,password=secret]; iterations, if given, are"
                f" from {ITERATIONS_MIN} to {ITERATIONS_MAX}",
            ) from None
    return users


def _parse(line: str) -> Credential:
    mechanism, _, rest = line.partition("=")
    if rest[:1] + rest[-1:] != "[]" or _FIELD.sub("", rest[1:-1]):
        raise ValueError
    fields = {key: quoted or bare for key, quoted, bare in _FIELD.findall(rest[1:-1])}
    scram = SCRAMS[mechanism]
    name = fields.pop("name")
    iterations = int(fields.pop("iterations", ITERATIONS))
    salt = b64decode(fields.pop("salt", ""), validate=True)
    if not (name and ITERATIONS_MIN <= iterations <= ITERATIONS_MAX and len(fields) == 1):
        raise ValueError
    if password := fields.get("password"):
        return credential_of_password(name, scram, password, salt=salt, iterations=iterations)
    salted = b64decode(fields["saltedpassword"], validate=True)
    if not (salt and salted):
        raise ValueError
    return credential(name, scram, salt=salt, salted=salted, iterations=iterations)


def decide_initial_users(users: Sequence[Credential], image: MetadataImage) -> Sequence[Credential]:
    """The initial users to create.

    Only a cluster without users gets any, so that a changed or removed one does not come back.
    """
    if image.scram_credentials or not users:
        return ()
    logger.info("creating the initial users %s", ", ".join(sorted({user.name for user in users})))
    return users
