"""Requests to flowlog's own HTTP ports, with TLS and a login. No proxy, and no redirects."""

from __future__ import annotations

import json
import logging
import os
import secrets
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from flowlog.base.http_client import HttpClient, HttpResponse
from flowlog.base.ports import is_loopback
from flowlog.config.sections import HttpSettings
from flowlog.errors import FlowlogError

from .challenge import NONCE, Challenge
from .kept_connections import KEPT_CONNECTIONS
from .port_keys import is_proof, without_fingerprint

if TYPE_CHECKING:
    from flowlog.security.tls import Tls

log: Final = logging.getLogger("flowlog.web")

REFUSAL_BYTES_MAX: Final = 64 << 10


class AccessError(FlowlogError):
    """The error raised when the server refuses the token, or this side refuses its certificate.

    Callers do not retry it.
    """


def with_scheme(access: HttpSettings, address: str) -> str:
    """An address that a person gave: without a scheme it uses TLS if that is configured."""
    return f"https://{address}" if access.uses_tls and "://" not in address else address


@contextmanager
def open_request(
    access: HttpSettings,
    address: str,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    timeout_s: float,
    is_named: bool = False,
    keeps_connection: bool = False,
) -> Iterator[HttpResponse]:
    """Send a request to HOST:PORT or https://HOST:PORT, as workers advertise themselves.

    It carries the token or the user's own login. A port with its own token is asked a second time;
    see `challenge`. `is_named`: the user gave the address.
    `keeps_connection`: use the connection of an earlier such request, and leave it open for the next.

    Raises:
        AccessError: AUTH_FAILED, NOT_ALLOWED or TLS_FAILED.
        ConfigError: the token or the authority cannot be read.
        OSError: there is no valid response.
    """
    try:
        url = urlsplit(address if "://" in address else f"http://{address}")
    except ValueError:
        raise ConnectionError("it is not HOST:PORT") from None
    tls = _tls(access.ca).current() if url.scheme == "https" else None
    new_client = partial(HttpClient, url, tls, timeout_s=timeout_s, server_name=access.server_name)
    connection: AbstractContextManager[HttpClient]
    if keeps_connection:
        connection = KEPT_CONNECTIONS.borrow((address, tls, access.server_name), new_client)
    else:
        connection = closing(new_client())
    with connection as client:
        client.set_timeout(timeout_s)
        peer = _connect(client, address)
        is_private = is_loopback(peer) or tls is not None
        # Anyone can advertise a host with a certificate of a public authority.
        is_trusted = is_private if is_named else tls is not None and bool(access.ca)
        if own_login := _login_for(access, address, is_trusted=is_trusted):
            authorization = own_login() if is_trusted else ""
            withheld = ""
        else:
            token, withheld = _token_for(access, address, is_private=is_private)
            authorization = token and f"Bearer {token}"
        is_personal = own_login is not None
        if client.accepted_login and client.accepted_login[0] is access:
            authorization = client.accepted_login[1]
            is_personal = True

        def send(own: Mapping[str, str]) -> AbstractContextManager[HttpResponse]:
            given = {**(headers or {}), **{name: text for name, text in own.items() if text}}
            target = url.path.rstrip("/") + path
            return client.request(method, target, body, given, is_connected=True)

        nonce = url.fragment and secrets.token_hex(16)
        with send({"Authorization": authorization, NONCE: nonce}) as response:
            if (challenge := Challenge.of(response, peer)) is None:
                _check(address, response, withheld, is_personal, was_sent=bool(authorization))
                yield response
                return
            response.read(REFUSAL_BYTES_MAX)
        if nonce and not is_proof(challenge.proof, nonce=nonce, fingerprint=url.fragment):
            raise ConnectionError("another process has its port now")
        if not client.is_open():  # A new connection might reach another process.
            raise ConnectionError("it has closed the connection")
        authorization = challenge.answer(
            access, peer, client.port, is_trusted=is_named or bool(nonce)
        )
        if not authorization:
            raise _lacks_login(address, challenge)
        with send({"Authorization": authorization}) as response:
            _check(address, response, "", True, was_sent=True)
            client.accepted_login = access, authorization
            yield response


def _check(
    address: str, response: HttpResponse, withheld: str, is_personal: bool, *, was_sent: bool
) -> None:
    """Raises `AccessError` if the response refuses the token, the login, or a person's request."""
    if response.status in (401, 429) and response.getheader("www-authenticate"):
        if is_personal and response.status == 401:
            raise _login_refused(without_fingerprint(address), was_sent=was_sent)
        raise _refused(address, response.status, withheld)
    if is_personal and response.status == 403:
        raise _denied(address, response)


def _lacks_login(address: str, challenge: Challenge) -> AccessError:
    hint = "run this as the server's user of the machine"
    if challenge.takes_passwords:
        hint = "use a login of the cluster, as with --profile, and name the worker with --http"
    return AccessError(
        f"{without_fingerprint(address)} needs a login",
        code="AUTH_FAILED",
        hint=f"{hint}; or give both sides the same token_file in [http]",
    )


def _connect(client: HttpClient, address: str) -> str:
    try:
        return client.connect()
    except ssl.SSLCertVerificationError as error:
        raise AccessError(
            f"the certificate of {address} is not accepted: {error.verify_message}",
            code="TLS_FAILED",
            hint="in [http], ca names its authority, and server_name a name that it has",
        ) from None
    except ssl.SSLError as error:
        if error.reason not in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            raise
        raise AccessError(
            f"{address} does not use TLS",
            code="TLS_FAILED",
            hint="begin its address with http://, or give it a certificate",
        ) from None


@cache
def _tls(ca: str) -> Tls:
    from flowlog.security.stores import Store
    from flowlog.security.tls import Tls, TlsSettings

    return Tls(TlsSettings(trust_store=Store(ca)), is_server=False)


def _login_for(access: HttpSettings, address: str, *, is_trusted: bool) -> Callable[[], str] | None:
    """The function that gives the user's own login; None if the request carries the token."""
    if not access.has_personal_logins:
        return None
    if not _has_readable_token(access):
        return access.own_login
    if access.names_login is None or not access.names_login():
        return None
    if not is_trusted:
        _warn_of_token_for_login(address)
    return access.own_login if is_trusted else None


@cache  # once for each address
def _warn_of_token_for_login(address: str) -> None:
    log.warning(
        "%s is not trusted with your login, so the shared token decides what you see there;"
        " set certificate and ca in [http]",
        address,
    )


def _has_readable_token(access: HttpSettings) -> bool:
    """People share `flowlog.toml` with the servers, but not the token file that it names."""
    return bool(access.token) or os.access(os.path.expanduser(access.token_file), os.R_OK)


def _denied(address: str, response: HttpResponse) -> AccessError:
    message = f"{address} refuses the request"
    hint = ""
    with suppress(ValueError, KeyError, TypeError):
        fields = json.loads(response.read(REFUSAL_BYTES_MAX))
        message = str(fields["error"])
        hint = str(fields.get("hint", ""))
    return AccessError(message, code="NOT_ALLOWED", hint=hint)


def _login_refused(address: str, *, was_sent: bool) -> AccessError:
    if was_sent:
        hint = (
            'check your user and password; a worker with a token needs logins = "cluster" in [http]'
        )
        return AccessError(f"{address} does not accept your login", code="AUTH_FAILED", hint=hint)
    return AccessError(
        f"{address} needs a login, but is not trusted with yours",
        code="AUTH_FAILED",
        hint="set certificate and ca in [http], or name a worker on this machine with --http",
    )


def _token_for(access: HttpSettings, address: str, *, is_private: bool) -> tuple[str, str]:
    """The token to send, or else why there is none.

    Addresses come from the cluster. Where TLS is configured, one without it gets no token, unless
    it `is_private`.
    """
    if not access.has_token:
        return "", "none is configured"
    if not is_private:
        if access.uses_tls:
            return "", "it does not use TLS, so it was not sent"
        _warn_of_clear_text(address)
    return access.tokens()[0], ""


@cache  # once for each address
def _warn_of_clear_text(address: str) -> None:
    log.warning("the token goes to %s in clear text; set certificate and ca in [http]", address)


def _refused(address: str, status: int, withheld: str) -> AccessError:
    problem = f"needs a token: {withheld}" if withheld else "does not accept the token"
    if status == 429:
        problem = "has had too many wrong tokens or logins from this machine; try again in a minute"
    return AccessError(
        f"{address} {problem}",
        code="AUTH_FAILED",
        hint="give both sides the same token_file in [http], or FLOWLOG_HTTP_TOKEN",
    )
