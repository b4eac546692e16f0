"""How a port with its own token tells a local client what it accepts, and what the client then sends.

The client first asks without a secret, so a port that needs none gets none. Status 401 then has:

    Flowlog-Token-File    the path of the port's own token, percent-encoded; see `own_token`
    Flowlog-Logins        `cluster`, if it takes the cluster's users
    Flowlog-Proof         its signature of the request's `Flowlog-Nonce`; see `port_keys`
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote, unquote

from flowlog.base.http_client import HttpResponse
from flowlog.base.ports import is_loopback
from flowlog.config.sections import HttpSettings

from .own_token import read_own_token

NONCE: Final = "flowlog-nonce"
_TOKEN_FILE: Final = "flowlog-token-file"
_LOGINS: Final = "flowlog-logins"
_PROOF: Final = "flowlog-proof"


@dataclass(frozen=True, slots=True)
class Challenge:
    """What a port with its own token says to a request without a valid login."""

    token_file: str
    takes_passwords: bool
    proof: str = ""

    def headers(self) -> dict[str, str]:
        headers = {
            _TOKEN_FILE: quote(os.fsencode(self.token_file)),
            _LOGINS: "cluster" if self.takes_passwords else "token",
        }
        return headers | ({_PROOF: self.proof} if self.proof else {})

    @classmethod
    def of(cls, response: HttpResponse, peer: str) -> Challenge | None:
        """The challenge in a response from the IP address `peer`. Only loopback ports have one."""
        if response.status != 401 or not is_loopback(peer):
            return None
        if not (path := response.getheader(_TOKEN_FILE)):
            return None
        return cls(
            unquote(path, errors="surrogateescape"),
            takes_passwords=response.getheader(_LOGINS) == "cluster",
            proof=response.getheader(_PROOF) or "",
        )

    def answer(self, access: HttpSettings, peer: str, port: int, *, is_trusted: bool) -> str:
        """The value of the header Authorization; "" if the client has nothing that it may send.

        A person's login decides even where the token is readable. A server prefers the token, which
        also works while the cluster is away.

        Args:
            is_trusted: the user has named the address, or the port has proved its key.
        """
        own_login = access.own_login if self.takes_passwords else None
        if own_login and access.names_login and access.names_login():
            return own_login() if is_trusted else ""
        if self.takes_passwords and not access.cluster_login:
            return ""  # Its callers would get in without any login, as through an open console.
        if token := read_own_token(self.token_file, peer, port):
            return f"Bearer {token}"
        return own_login() if own_login and is_trusted and not access.names_login else ""
