"""A client's settings: addresses, librdkafka properties, a time limit; and librdkafka's log.

librdkafka prints connection failures to standard error several times a second; here they go to
the logger `flowlog.client.librdkafka` instead.

`new_client` creates a confluent-kafka client, and explains a configuration that it refuses.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Any, Final, NamedTuple

from flowlog.base.logs import Sparingly
from flowlog.base.ports import is_loopback
from flowlog.config.file import suggestion
from flowlog.config.secrets import without_secrets
from flowlog.config.sections import ClusterLogin, HttpSettings
from flowlog.errors import ConfigError

from .errors import AUTH_FAILED, code_of
from .exiting import guard_exit
from .pin import ClusterPin
from .properties import ALIASES, COMMON, UNKNOWN
from .tokens import with_first_token

DEFAULT_BOOTSTRAP: Final = "127.0.0.1:9092"
DEFAULT_TIMEOUT_S: Final = 10.0
SESSION_TIMEOUT_MS: Final = 45_000  # librdkafka's default
FETCH_TIMEOUT_MS: Final = 15_000
"""Then a consumer looks for a new leader. By default a silent one stalls it for a minute."""

log: Final = logging.getLogger("flowlog.client")
librdkafka_log: Final = logging.getLogger("flowlog.client.librdkafka")
# Producers and consumers share the user's properties, and would each warn of the other's.
librdkafka_log.addFilter(lambda record: "will be ignored by this" not in record.getMessage())
librdkafka_log.addFilter(Sparingly("FAIL "))  # Each client says so for each try to connect.

_ADDRESS: Final = re.compile(
    r"(?:\w+://)?(?:\[(?P<ip6>[0-9A-Fa-f:.%]+)\]|(?P<host>[^\s:/,]+))(?::(?P<port>\d+))?"
)
_KEY_END: Final = re.compile(r"[\s:=]")
_QUANTITIES: Final = (".ms", ".bytes", ".kbytes")
_LEADING_NUMBER: Final = re.compile(r"[+-]?[0-9]+")
_WITH_UNIT: Final = re.compile(r"([0-9.]+)\s*[A-Za-z]+")
_WITHIN_TRANSACTION: Final = ("socket.timeout.ms", "message.timeout.ms", "delivery.timeout.ms")
"""librdkafka refuses any that is longer than the transaction's timeout."""
_CERTIFICATES: Final = ("ssl.certificate.location", "ssl.certificate.pem", "ssl.keystore.location")
_PROPERTY_HINT: Final = "-X takes librdkafka's properties, as in -X security.protocol=ssl"
_options_by_bootstrap: Final[dict[str, str]] = {}


@dataclass(frozen=True, slots=True)
class Address:
    """A broker's host and port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_bootstrap(text: str) -> tuple[Address, ...]:
    """Read `HOST:PORT,...`; without a port, 9092; an IPv6 host goes in brackets.

    Raises:
        ConfigError: an address that cannot be read, or none at all.
    """
    if "@" in text:  # It is not shown: a password may be before it.
        raise ConfigError(
            "a bootstrap address has an @, so it is not HOST:PORT",
            hint="a login goes in sasl.username and sasl.password.file",
        )
    addresses = tuple(_parse_address(part.strip()) for part in text.split(",") if part.strip())
    if not addresses:
        raise ConfigError("no bootstrap address given", hint="as in -b 127.0.0.1:9092")
    return addresses


def _parse_address(text: str) -> Address:
    match = _ADDRESS.fullmatch(text)
    port = int(match["port"] or 9092) if match else 0
    if match is None or not 0 < port <= 65535:
        raise ConfigError(
            f"bootstrap address {text!r} is not HOST:PORT", hint="as in 127.0.0.1:9092"
        )
    return Address(match["ip6"] or match["host"], port)


def parse_property(text: str) -> tuple[str, str]:
    """Read `key=value`.

    Raises:
        ConfigError: no `=` follows the key. What follows is not shown: it may be a secret.
    """
    text = text.strip()
    key = _KEY_END.split(text, maxsplit=1)[0]
    rest = text.removeprefix(key).lstrip()
    if not key or not rest.startswith("="):
        shown = f"{key}{rest and '...'}"
        raise ConfigError(f"{shown!r} is not KEY=VALUE", hint="as in retention.ms=60000")
    return key, rest[1:].strip()


@contextmanager
def named_by_option(bootstrap: str, option: str) -> Iterator[None]:
    """Meanwhile, this is the `ClientSettings.option` of a broker whose address will not last."""
    before = dict(_options_by_bootstrap)
    _options_by_bootstrap[bootstrap] = option
    try:
        yield
    finally:
        if bootstrap not in before:
            del _options_by_bootstrap[bootstrap]


class StoredTable(NamedTuple):
    """A table in a data folder on which no worker runs, and the HTTP address that serves it for queries."""

    app: str
    name: str
    app_id: str
    address: str


@dataclass(frozen=True, slots=True)
class ClientSettings:
    """The bootstrap addresses, librdkafka properties and request timeout."""

    bootstrap: str = DEFAULT_BOOTSTRAP
    properties: Mapping[str, str] = field(default_factory=dict)
    timeout_s: float = DEFAULT_TIMEOUT_S
    reader_group: str = "flowlog-cli"
    """The group that readers name without joining it. A worker names its own, which ACLs allow."""
    replication_factor: int | None = None
    """Of the topics that a worker creates; None for the broker's default."""
    http: HttpSettings = field(default_factory=HttpSettings)
    """For the HTTP ports of the cluster's workers."""
    on_refused_login: Callable[[], None] | None = field(default=None, compare=False)
    """Called when a client is polled after a broker has refused its login."""
    pin: ClusterPin | None = field(default=None, compare=False)
    """See `pinned`."""
    stored_tables: tuple[StoredTable, ...] = ()
    """The tables of a data folder on which no worker runs."""

    def __post_init__(self) -> None:
        """Tell `http` of the login, so that no port of these settings is weaker than it."""
        if self.http.cluster_login != (login := self.login):
            object.__setattr__(self, "http", replace(self.http, cluster_login=login))

    def __repr__(self) -> str:
        return f"ClientSettings({self.bootstrap!r}, {without_secrets(self.properties)})"

    @property
    def option(self) -> str:
        """The command-line option for this cluster, as in " -b kafka:9092"; "" for the default."""
        named = "" if self.bootstrap == DEFAULT_BOOTSTRAP else f" -b {self.bootstrap}"
        return _options_by_bootstrap.get(self.bootstrap, named)

    @property
    def protocol(self) -> str:
        """plaintext, ssl, sasl_plaintext or sasl_ssl."""
        return str(self.properties.get("security.protocol", "plaintext")).lower()

    @property
    def user(self) -> str:
        """The name that ACLs know this client by; "" if a token or a certificate has it."""
        if self.protocol.startswith("sasl"):
            return self.properties.get("sasl.username", "")
        return "ANONYMOUS" if self.protocol == "plaintext" else ""

    @property
    def login(self) -> ClusterLogin:
        """How this client logs in; "" if it is anonymous."""
        if self.protocol.startswith("sasl"):
            return "" if self.lacks_user else "other" if self._shows_secret() else "sasl"
        has_certificate = any(map(self.properties.get, _CERTIFICATES))
        return "other" if self.protocol == "ssl" and has_certificate else ""

    def _shows_secret(self) -> bool:
        """Whether its login crosses a network in clear text, as no caller's password may."""
        if self.protocol == "sasl_ssl" or self.text("sasl.mechanism").startswith("SCRAM"):
            return False
        return not all(is_loopback(address.host) for address in self.addresses())

    @property
    def lacks_user(self) -> bool:
        """Whether its mechanism takes a user and a password, and no user is given."""
        takes_password = self.text("sasl.mechanism").startswith(("PLAIN", "SCRAM"))
        return self.protocol.startswith("sasl") and takes_password and not self.user

    @property
    def reads_from_start(self) -> bool:
        """Whether a consumer of a stream app starts at the first record where it has no offset."""
        reset = str(self.properties.get("auto.offset.reset", "earliest")).strip().lower()
        return reset in ("earliest", "smallest", "beginning")

    def pinned(self) -> ClientSettings:
        """Settings whose clients all stay with the cluster that the first of them reaches."""
        return self if self.pin else replace(self, pin=ClusterPin())

    def addresses(self) -> tuple[Address, ...]:
        """The addresses to try first; see `parse_bootstrap`."""
        return parse_bootstrap(self.bootstrap)

    def text(self, name: str, default: object = "") -> str:
        """One of the user's properties. As in librdkafka, the last of its two names counts."""
        names = name, ALIASES.get(name)
        found = (value for key, value in reversed([*self.properties.items()]) if key in names)
        return str(next(found, default)).strip()

    def number(self, name: str, default: int) -> int:
        """A time or size among the user's properties. As in librdkafka, `5m` is 5.

        Raises:
            ConfigError: it does not begin with a number.
        """
        text = self.text(name, default)
        for base in (10, 0):
            with suppress(ValueError):
                return int(text, base)
        if leading := _LEADING_NUMBER.match(text):
            return int(leading[0])
        if not text:
            return default
        raise ConfigError(f"{name}={text} is not a number", hint="the name gives the unit")

    def librdkafka(self, own: Mapping[str, Any]) -> dict[str, Any]:
        """librdkafka's configuration: `own`, overridden by the user's properties.

        Raises:
            ConfigError: a time is not a number.
        """
        for name, value in self.properties.items():
            if name.endswith(_QUANTITIES):
                _warn_of_unit(name, str(value).strip())
        defaults = {"socket.timeout.ms": FETCH_TIMEOUT_MS} if "group.id" in own else {}
        is_classic = self.properties.get("group.protocol") != "consumer"
        if is_classic and (poll_ms := self.number("max.poll.interval.ms", 0)):
            # librdkafka refuses a longer session, even if it joins no group.
            defaults["session.timeout.ms"] = min(poll_ms, SESSION_TIMEOUT_MS)
        config = {
            **defaults,
            "bootstrap.servers": ",".join(str(address) for address in self.addresses()),
            "client.id": "flowlog",
            "logger": librdkafka_log,
            # A broker that just went away is tried again soon, not after 10 s.
            "reconnect.backoff.max.ms": max(1000, self.number("reconnect.backoff.ms", 0)),
            **own,
            **self.properties,
        }
        if self.on_refused_login and self.protocol.startswith("sasl"):
            config["error_cb"] = partial(_note_error, self.on_refused_login, config.get("error_cb"))
        if "transaction.timeout.ms" in own:
            limit_ms = self.number("transaction.timeout.ms", own["transaction.timeout.ms"])
            for name in _WITHIN_TRANSACTION:
                if self.number(name, own.get(name, 0)) > limit_ms:
                    config[name] = limit_ms
        return config

    def for_reader(self, own: Mapping[str, Any]) -> dict[str, Any]:
        """Like `librdkafka`, for a consumer that is given its partitions and never commits."""
        config = self.librdkafka({**own, "group.id": self.reader_group})
        return {**config, "enable.auto.commit": False}


def _note_error(
    on_refused_login: Callable[[], None], on_error: Callable[[Any], None] | None, error: Any
) -> None:
    if code_of(error) == AUTH_FAILED:
        on_refused_login()
    if on_error:
        on_error(error)


@cache  # All clients of a process share the properties: one warning is enough.
def _warn_of_unit(name: str, text: str) -> None:
    if found := _WITH_UNIT.fullmatch(text):
        log.warning("%s=%s is read as %s: the name gives the unit", name, text, found[1])


def new_client(kind: Callable[[dict[str, Any]], Any], config: dict[str, Any]) -> Any:
    """A Producer, Consumer or AdminClient of confluent-kafka.

    Raises:
        ConfigError: it refuses the configuration.
        ClientError: AUTH_FAILED; the token callback fails.
    """
    from confluent_kafka import KafkaException

    if str(config.get("security.protocol", "plaintext")).lower() != "plaintext":
        guard_exit()
    if callable(callback := config.get("oauth_cb")):
        first = with_first_token(callback, config.get("sasl.oauthbearer.config"))
        config = {**config, "oauth_cb": first}
    try:
        return kind(config)
    except KafkaException as error:
        reason = error.args[0]
        text = reason.str() if hasattr(reason, "str") else str(reason)
    except (TypeError, ValueError, AttributeError) as error:  # text in place of a Python object
        text = f"a client property is invalid: {error}"
    unknown = text.partition(UNKNOWN)[2].strip('"')
    raise ConfigError(text, hint=suggestion(unknown, COMMON) or _PROPERTY_HINT)
