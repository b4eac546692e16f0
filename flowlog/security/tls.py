"""`Tls`: a TLS context that reloads its certificates, for servers and clients. TLS 1.2 and later.

A new context is built when a store's content changes. Open connections keep the one they began with.
"""

from __future__ import annotations

import logging
import os
import secrets
import ssl
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import IO, Any, Final, NamedTuple
from weakref import WeakSet

from flowlog.errors import ConfigError

from .stores import Contents, Store

CHECK_S: Final = 1.0
WARN_BEFORE: Final = timedelta(days=30)
"""Or a quarter of the certificate's life, if that is less: short-lived ones are renewed late."""
WARN_EVERY_S: Final = 3600.0
CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""For TLS 1.2: as in TLS 1.3, only those with forward secrecy and authenticated encryption."""
VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
CLIENT_AUTH: Final = {
    "none": ssl.CERT_NONE,
    "requested": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}

logger = logging.getLogger(__name__)

_in_use: Final[WeakSet[Tls]] = WeakSet()
_in_use_lock: Final = threading.Lock()


@dataclass(frozen=True, kw_only=True)
class TlsSettings:
    """The TLS settings of a server or a client: its certificate, and what it demands of its peer."""

    key_store: Store = field(default_factory=Store)
    trust_store: Store = field(default_factory=Store)
    """If empty, a client trusts the system's authorities."""
    versions: Sequence[str] = tuple(VERSIONS)
    client_auth: str = "none"
    """For a server: none, requested or required."""
    checks_host_name: bool = True
    checks_certificate: bool = True
    """These two are for a client."""


class Validity(NamedTuple):
    """A certificate's subject and period of validity, and the key store or trust store that has it."""

    subject: str
    start: datetime
    end: datetime
    store: str

    @property
    def renewal(self) -> datetime:
        """From then on, the log and the alert warn of its expiry."""
        return self.end - min(WARN_BEFORE, (self.end - self.start) / 4)


class Tls:
    """A TLS context that is built anew when its files change. It may be used from any thread."""

    def __init__(self, settings: TlsSettings, *, is_server: bool) -> None:
        """Raises ConfigError if a store cannot be used."""
        self._settings = settings
        self._is_server = is_server
        self._lock = threading.Lock()
        self._contents = self._read()
        self._context, self._certificates = self._build(*self._contents)
        self._problem = ""
        self._valid_from: datetime | None = None
        """When the files are tried again, if their certificate is not valid yet."""
        self._next_check_s = self._next_warning_s = 0.0
        with _in_use_lock:
            _in_use.add(self)

    def current(self) -> ssl.SSLContext:
        """The context for a new connection. Looks at the files at most once a second."""
        with self._lock:
            if (now_s := time.monotonic()) >= self._next_check_s:
                self._next_check_s = now_s + CHECK_S
                self._reload()
                self._maybe_warn_of_expiry(now_s)
            return self._context

    def certificates(self) -> list[Validity]:
        """The certificates that a new connection depends on, without any from a refused file."""
        self.current()
        return self._certificates

    def fixed_context(self) -> ssl.SSLContext:
        """A context that switches to the current one in each handshake.

        It is for a server that takes one context for good.
        """

        def switch(connection: Any, _name: str | None, _context: object) -> None:
            connection.context = self.current()

        context, _ = self._build(*self._contents)
        context.sni_callback = switch
        return context

    def _read(self) -> tuple[Contents, Contents]:
        return self._settings.key_store.read(), self._settings.trust_store.read()

    def _reload(self) -> None:
        """Files that cannot be used are logged once, and leave the context as it is."""
        try:
            contents = self._read()
            is_due = self._valid_from is not None and self._valid_from <= datetime.now(UTC)
            if contents == self._contents and not is_due:
                return
            self._contents = contents
            self._valid_from = None
            context, certificates = self._build(*contents)
            self._check_dates(certificates)
        except ConfigError as error:
            if str(error) != self._problem:
                logger.error("tls: the previous certificates stay in use: %s", error)
            self._problem = str(error)
            return
        self._context = context
        self._certificates = certificates
        self._problem = ""
        self._next_warning_s = 0.0
        stores = filter(None, (self._settings.key_store, self._settings.trust_store))
        logger.info("tls: reloaded %s", ", ".join(map(str, stores)))

    def _check_dates(self, certificates: Sequence[Validity]) -> None:
        """Only a certificate that is valid now may replace the one in use."""
        if not (store := self._settings.key_store):
            return
        _, start, end, _ = certificates[0]
        now = datetime.now(UTC)
        if end < now:
            raise ConfigError(f"the certificate in {store} has expired")
        if now < start:
            self._valid_from = start
            raise ConfigError(
                f"the certificate in {store} is not valid before {start:%Y-%m-%d %H:%M:%S} UTC,"
                " and is used from then on"
            )

    def _maybe_warn_of_expiry(self, now_s: float) -> None:
        if now_s < self._next_warning_s:
            return
        self._next_warning_s = now_s + WARN_EVERY_S
        now = datetime.now(UTC)
        for certificate in self._certificates:
            if now > certificate.renewal:
                logger.warning(
                    "tls: the certificate of %s %s at %s",
                    certificate.subject,
                    "expires" if certificate.end > now else "expired",
                    f"{certificate.end:%Y-%m-%d %H:%M} UTC",
                )

    def _build(self, own: Contents, trusted: Contents) -> tuple[ssl.SSLContext, list[Validity]]:
        """The context, and the certificates whose expiry would break it, its own first."""
        settings = self._settings
        context = _server_context(settings) if self._is_server else _client_context(settings)
        versions = [VERSIONS[name] for name in settings.versions or VERSIONS]
        context.minimum_version = min(versions)
        context.maximum_version = max(versions)
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # As Java: any entry is an anchor.
        chain = _load_key(context, settings.key_store, own) if settings.key_store else []
        if settings.trust_store:
            chain += _load_authorities(context, settings.trust_store, trusted)
        elif not self._is_server:
            context.load_default_certs()
        return context, chain


def certificates_in_use() -> list[Validity]:
    """The certificates of every `Tls` in this process."""
    with _in_use_lock:
        contexts = list(_in_use)
    return [certificate for tls in contexts for certificate in tls.certificates()]


def _server_context(settings: TlsSettings) -> ssl.SSLContext:
    if not settings.key_store:
        raise ConfigError("a TLS server needs a key and a certificate")
    if settings.client_auth != "none" and not settings.trust_store:
        raise ConfigError(
            "client certificates need a trust store with the authority that signs them"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers(CIPHERS)
    context.verify_mode = CLIENT_AUTH[settings.client_auth]
    # Without session tickets, each connection's certificate is checked.
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    return context


def _client_context(settings: TlsSettings) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = settings.checks_host_name and settings.checks_certificate
    if not settings.checks_certificate:
        context.verify_mode = ssl.CERT_NONE
    return context


def _load_authorities(context: ssl.SSLContext, store: Store, contents: Contents) -> list[Validity]:
    """Trust the store's authorities.

    Returns only the one that lasts longest: in a bundle of many, some have always expired.
    """

    def time_of(text: Any) -> datetime:
        return datetime.fromtimestamp(ssl.cert_time_to_seconds(text), UTC)

    try:
        context.load_verify_locations(cadata=store.certificates(contents).decode("ascii"))
    except ssl.SSLError, UnicodeError:
        raise ConfigError(f"cannot load {store}: a certificate is damaged") from None
    found = [
        Validity(
            f"the authority in {store}",
            time_of(authority["notBefore"]),
            time_of(authority["notAfter"]),
            str(store),
        )
        for authority in context.get_ca_certs()
    ]
    return sorted(found, key=lambda authority: authority.end)[-1:]


def _load_key(context: ssl.SSLContext, store: Store, contents: Contents) -> list[Validity]:
    """Give the context its key and certificates, and return when each certificate is valid.

    `ssl` reads keys only from PEM files. The key is in one briefly, under a random password.
    """
    from cryptography.hazmat.primitives import serialization as formats
    from cryptography.x509 import load_pem_x509_certificates

    chain = store.certificates(contents)
    key = store.key(contents)
    password = secrets.token_hex().encode()
    encryption = formats.BestAvailableEncryption(password)
    pem = key.private_bytes(formats.Encoding.PEM, formats.PrivateFormat.PKCS8, encryption)
    try:
        with _scratch_file() as (file, path):
            file.write(pem + chain)
            file.flush()
            context.load_cert_chain(path, password=password)
    except OSError as error:
        raise ConfigError(
            f"cannot load {store}: {describe(error)}",
            hint="the first certificate must belong to the key",
        ) from None
    with store.parsing():
        return [
            Validity(
                certificate.subject.rfc4514_string(),
                certificate.not_valid_before_utc,
                certificate.not_valid_after_utc,
                str(store),
            )
            for certificate in load_pem_x509_certificates(chain)
        ]


@contextmanager
def _scratch_file() -> Iterator[tuple[IO[bytes], str]]:
    """A file and its path; in memory where possible, since a container's disk may be read-only."""
    if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
        with open(os.memfd_create("key"), "wb") as file:
            yield file, f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.NamedTemporaryFile() as named:
            yield named, named.name


def describe(error: OSError) -> str:
    """An error of OpenSSL in its own words, without its codes and source lines."""
    reason = getattr(error, "verify_message", None) or getattr(error, "reason", None)
    if reason == "WRONG_VERSION_NUMBER":
        return "the other side does not speak TLS"
    return str(reason).replace("_", " ").lower() if reason else str(error)


def client_tls(properties: Mapping[str, Any]) -> Tls | None:
    """TLS as librdkafka's settings describe it; None if they ask for none. Raises ConfigError."""

    def text(name: str) -> str:
        return str(properties.get(name, ""))

    if not text("security.protocol").lower().endswith("ssl"):
        return None
    if text("ssl.crl.location"):
        raise ConfigError("this command does not support ssl.crl.location")
    key_store = Store(
        text("ssl.keystore.location"), password=text("ssl.keystore.password")
    ) or Store(
        text("ssl.certificate.location"),
        text("ssl.key.location"),
        text=text("ssl.certificate.pem") + text("ssl.key.pem"),
        password=text("ssl.key.password"),
    )
    authority = text("ssl.ca.location")
    verification = text("enable.ssl.certificate.verification").lower()
    settings = TlsSettings(
        key_store=key_store,
        trust_store=Store(
            "" if authority == "probe" else authority,
            text=text("ssl.ca.pem"),
            setting="ssl.ca.location",
        ),
        checks_host_name=text("ssl.endpoint.identification.algorithm").lower() != "none",
        checks_certificate=verification not in ("false", "f", "0"),
    )
    return Tls(settings, is_server=False)
