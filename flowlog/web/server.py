"""The embedded HTTP server of flowlog's processes, with TLS, host checks and authentication.

It runs uvicorn in a thread of its own, and imports it only when it starts.
"""

from __future__ import annotations

import errno
import logging
import socket
import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.keepalive import close_when_silent
from flowlog.base.ports import free_port, is_loopback, refuse_taken
from flowlog.config.file import load_config
from flowlog.config.sections import HTTP_VARIABLES, HttpSettings, http_settings
from flowlog.errors import ConfigError

from .own_token import OwnToken
from .port_keys import PortKey

if TYPE_CHECKING:
    import ssl

    from starlette.types import ASGIApp

    from flowlog.client.access.logins import ClusterLogins

log: Final = logging.getLogger("flowlog.web")

STOP_WAIT_S: Final = 5.0
_THREAD: Final = "flowlog-http"
PORTS_TRIED: Final = 100
ANY_ADDRESS: Final = ("0.0.0.0", "::")
ALLOW_HOSTS: Final = HTTP_VARIABLES["allow_hosts"]
"""The environment variable with more names to answer to, separated by commas; see `guard`."""
HEAD_BYTES_MAX: Final = 1 << 20
"""Request line and headers. Above the limit for URLs, so that a long one gets the clearer error."""


class WebServer:
    """An HTTP server for an ASGI app, with host checks and authentication.

    It listens at once, and serves between `start` and `stop`.
    """

    def __init__(
        self,
        address: str,
        *,
        listener: socket.socket | None = None,
        access: HttpSettings | None = None,
        logins: ClusterLogins | None = None,
        state_dir: Path | None = None,
        key: PortKey | None = None,
    ) -> None:
        """Listen.

        Args:
            address: HOST:PORT; PORT+ for that port or the next free one.
            listener: a socket that already listens at that address.
            access: the token and the certificate; from the environment and `flowlog.toml` if None.
            logins: from `ClusterLogins.if_configured`. The attribute may be set later; people get 503 until then.
            state_dir: where its own token goes, if it needs one; a temporary folder if None.
            key: with which it proves that it has advertised its address.

        Raises:
            ConfigError: the address cannot be read or is taken, or `access` cannot be used there.
        """
        self.access = access or http_settings(load_config())
        self._tls = check_access(self.access)
        refuse_open_port(address, self.access)
        self.logins = logins
        self._state_dir = state_dir
        self._key = key
        self._own_token: OwnToken | None = None
        self._own_name = parse_http(address)[0]
        self._socket = listener or listen(address)
        # Connections inherit this. Without it, a body waits 40 ms until its head is acknowledged.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # uvicorn would wait for ever for a vanished client's request. A live one may read slowly.
        close_when_silent(self._socket, has_user_timeout=False)
        self.host: str = self._socket.getsockname()[0]
        self.port: int = self._socket.getsockname()[1]
        self._server: Any = None
        self._thread: threading.Thread | None = None

    @property
    def url(self) -> str:
        """Where a browser on this machine finds the server."""
        return url_of(self.host, self.port, self.access)

    def start(self, app: ASGIApp, *, open_paths: Collection[str] = ()) -> None:
        """Serve. The app gets no lifespan events, and does its own checks for `open_paths`."""
        import uvicorn

        from .guard import Guard

        for name in ("uvicorn.error", "uvicorn.access"):
            logging.getLogger(name).addFilter(_is_worth_logging)
        if self.access.has_token and self._tls is None and not is_loopback(self.host):
            address = join_address(self.host, self.port)
            log.warning("%s gets its token in clear text; set certificate in [http]", address)
        if self.access.asks_for_login:
            app = self._behind_login(app, open_paths)
        allowed = self.access.allow_hosts.replace(",", " ").split()
        config = uvicorn.Config(
            Guard(app, own_name=self._own_name, allowed=allowed),
            h11_max_incomplete_event_size=HEAD_BYTES_MAX,
            log_config=None,  # Nor a level: the host program may run a uvicorn of its own.
            lifespan="off",
            loop="asyncio",
        )
        if self._tls is not None:
            config.load()
            config.ssl = self._tls
        self._server = uvicorn.Server(config)
        self._thread = threading.Thread(
            target=self._server.run, args=([self._socket],), name=_THREAD, daemon=True
        )
        self._thread.start()

    def _behind_login(self, app: ASGIApp, open_paths: Collection[str]) -> ASGIApp:
        from .login import Login

        access = self.access
        if access.needs_own_token:
            self._own_token = OwnToken(self.host, self.port, self._state_dir)
            logins = "cluster" if access.admits_users else "token"
            access = replace(access, token=self._own_token.text, logins=logins)
        return Login(
            app,
            access,
            open_paths=open_paths,
            logins=lambda: self.logins,
            own_token_file=str(self._own_token.path) if self._own_token else "",
            key=self._key,
        )

    def stop(self) -> None:
        """Finish in-flight requests, then close. End endless responses first."""
        if self._thread is not None:
            self._server.should_exit = True
            self._thread.join(STOP_WAIT_S)
            if self._thread.is_alive():
                self._server.force_exit = True
                self._thread.join(STOP_WAIT_S)
        if self.logins is not None:
            self.logins.close()
        if self._own_token is not None:
            self._own_token.remove()
        self.close_socket()

    def close_socket(self) -> None:
        """Close this process's listening socket."""
        self._socket.close()


def refuse_open_port(address: str, access: HttpSettings) -> None:
    """Closed by default: without a token, only this machine may connect.

    Raises:
        ConfigError: other machines would reach the port, or the address cannot be read.
    """
    if not (access.has_token or access.insecure or is_loopback_address(address)):
        raise ConfigError(
            f"the HTTP port {address} accepts remote connections without a token",
            hint="listen on 127.0.0.1, set token_file in [http] or FLOWLOG_HTTP_TOKEN, or add"
            " --insecure (in a program, FLOWLOG_HTTP_INSECURE=true) if the network is trusted",
        )


def is_loopback_address(address: str) -> bool:
    """Whether only this machine would reach a server that listens at HOST:PORT."""
    host = parse_http(address)[0]
    with suppress(OSError, UnicodeError):
        found = socket.getaddrinfo(host, 0, _family(host), socket.SOCK_STREAM)
        return all(is_loopback(str(place[0])) for *_, place in found)
    return False


def check_access(access: HttpSettings) -> ssl.SSLContext | None:
    """Read the token and the certificate. The context follows the files when they are replaced.

    Raises:
        ConfigError: one of them cannot be used.
    """
    if access.has_token:
        if set(access.tokens()) & set(access.metrics_tokens()):
            raise ConfigError("the metrics token of [http] must differ from its token")
    elif access.has_personal_logins or (access.metrics_tokens() and not access.needs_own_token):
        raise ConfigError(
            "personal logins and a metrics token also need the token of [http]",
            hint="set token_file; workers and consoles ask each other with it",
        )
    if not access.certificate:
        return None
    from flowlog.security.stores import Store
    from flowlog.security.tls import Tls, TlsSettings

    settings = TlsSettings(key_store=Store(access.certificate, access.key))
    return Tls(settings, is_server=True).fixed_context()


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """This server logs only its warnings. The lines of other servers all pass."""
    return record.levelno >= logging.WARNING or record.threadName != _THREAD


def parse_http(text: str, flag: str = "--http") -> tuple[str, int, bool]:
    """Host, port (0: any), and whether the next free port will do, which is written PORT+.

    Raises:
        ConfigError: the text is not HOST:PORT.
    """
    host, separator, port = text.rpartition(":")
    number = port.removesuffix("+")
    if not separator or not number.isdecimal() or int(number) > 65535:
        raise ConfigError(f"{flag} {text!r} is not HOST:PORT", hint="as in 127.0.0.1:6066")
    return host.strip("[]") or "127.0.0.1", int(number), port != number


def join_address(host: str, port: int) -> str:
    """HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def url_of(host: str, port: int, access: HttpSettings) -> str:
    """Where a browser on this machine finds a server that listens there."""
    return f"{access.scheme}://{join_address('localhost' if host in ANY_ADDRESS else host, port)}"


def listen(address: str, *, flag: str = "--http", protocol: str = "HTTP") -> socket.socket:
    """Open a listening socket at the address.

    Raises:
        ConfigError: the address cannot be read, or is taken.
    """
    with _claim_and_listen(address, flag, protocol) as listener:
        return listener


@contextmanager
def claimed_address(address: str) -> Iterator[str]:
    """A definite HOST:PORT for a server that starts later, or restarts, in another process.

    While inside, flowlog's processes pass this port by when they look for the next free one.

    Raises:
        ConfigError: the address cannot be read, or is taken.
    """
    host, port, _ = parse_http(address)
    if port == 0:  # The kernel could otherwise give its choice away before the server starts.
        address = f"{join_address(host, free_port())}+"
    with _claim_and_listen(address, "--http", "HTTP") as listener:
        with listener:
            port = listener.getsockname()[1]
        yield join_address(host, port)


@contextmanager
def _claim_and_listen(address: str, flag: str, protocol: str) -> Iterator[socket.socket]:
    """A listening socket, which the caller must close. Its port stays claimed while inside."""
    host, first, takes_next = parse_http(address, flag)
    last = min(first + PORTS_TRIED, 65535) if takes_next else first
    for port in range(first, last + 1):
        with ExitStack() as claims:
            try:
                _claim(host, port, claims, is_needed=takes_next)
                listener = _listen(host, port)
            except OSError as error:
                if error.errno == errno.EADDRINUSE and port < last:
                    log.info("port %d is taken", port)
                    continue
                raise ConfigError(
                    f"cannot serve {protocol} at {join_address(host, port)}:"
                    f" {(error.strerror or str(error)).lower()}",
                    hint=f"{flag} {join_address(host, port)}+ takes the next free port",
                ) from None
            yield listener
            return


def _claim(host: str, port: int, claims: ExitStack, *, is_needed: bool) -> None:
    """Claim the port, by binding a UDP socket with the same number, which `claims` closes.

    That does not hinder a TCP server, and it ends with the process, however that ends. Where UDP
    is not allowed, the port stays unclaimed.

    Raises:
        OSError: the claim is needed, and somebody else has it.
    """
    try:
        claims.enter_context(socket.socket(_family(host), socket.SOCK_DGRAM)).bind((host, port))
    except OSError as error:
        if is_needed and error.errno == errno.EADDRINUSE:
            raise


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _listen(host: str, port: int) -> socket.socket:
    """Two sockets can be bound to one port, but only one can listen."""
    listener = socket.socket(_family(host), socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        refuse_taken(listener.family, (host, port))
        listener.bind((host, port))
        listener.listen(socket.SOMAXCONN)
    except BaseException:
        listener.close()
        raise
    return listener
