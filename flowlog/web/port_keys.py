"""The key with which a worker proves that it is the one that has advertised an address.

Any local program can listen on the port of a worker that has stopped, and must not get the passwords
of its clients. So a worker that takes passwords advertises `HOST:PORT#FINGERPRINT`, and signs the
nonce of each client that asks. The key is made at the start, and never leaves the process.
"""

from __future__ import annotations

import hashlib
from typing import Final

_PURPOSE: Final = b"flowlog port\0"
_FINGERPRINT_DIGITS: Final = 24


class PortKey:
    """An Ed25519 key of one port."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self._private = Ed25519PrivateKey.generate()
        self._public = self._private.public_key().public_bytes_raw()
        self.fingerprint = _fingerprint_of(self._public)

    def proof(self, nonce: str) -> str:
        """The public key, and its signature of the nonce."""
        return f"{self._public.hex()}.{self._private.sign(_PURPOSE + nonce.encode()).hex()}"


def is_proof(proof: str, *, nonce: str, fingerprint: str) -> bool:
    """Whether the key with this fingerprint has signed the nonce."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        public, signature = map(bytes.fromhex, proof.split("."))
        Ed25519PublicKey.from_public_bytes(public).verify(signature, _PURPOSE + nonce.encode())
    except InvalidSignature, ValueError:
        return False
    return _fingerprint_of(public) == fingerprint


def without_fingerprint(address: str) -> str:
    """An advertised address as people read it."""
    return address.partition("#")[0]


def _fingerprint_of(public: bytes) -> str:
    return hashlib.sha256(public).hexdigest()[:_FINGERPRINT_DIGITS]
