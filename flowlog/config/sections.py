"""Reads the `[worker]` and `[http]` settings from `flowlog.toml` and the environment."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal

from flowlog.errors import ConfigError

from .file import ConfigFile
from .secrets import read_secret

WORKER_VARIABLES: Final = {
    "state_dir": "FLOWLOG_STATE_DIR",
    "state_memory": "FLOWLOG_STATE_MEMORY",
    "http": "FLOWLOG_WORKER_HTTP",
    "standbys": "FLOWLOG_STANDBYS",
    "transport": "FLOWLOG_TRANSPORT",
}
TRANSPORTS: Final = ("auto", "direct", "librdkafka")
HTTP_VARIABLES: Final = {
    "token": "FLOWLOG_HTTP_TOKEN",
    "token_file": "FLOWLOG_HTTP_TOKEN_FILE",
    "metrics_token": "FLOWLOG_HTTP_METRICS_TOKEN",
    "metrics_token_file": "FLOWLOG_HTTP_METRICS_TOKEN_FILE",
    "logins": "FLOWLOG_HTTP_LOGINS",
    "certificate": "FLOWLOG_HTTP_CERTIFICATE",
    "key": "FLOWLOG_HTTP_KEY",
    "ca": "FLOWLOG_HTTP_CA",
    "server_name": "FLOWLOG_HTTP_SERVER_NAME",
    "allow_hosts": "FLOWLOG_HTTP_ALLOW_HOSTS",
    "worker": "FLOWLOG_HTTP",
    "insecure": "FLOWLOG_HTTP_INSECURE",
}
TOKEN_LENGTH_MIN: Final = 16
_TOKENS: Final = (("token", "token_file"), ("metrics_token", "metrics_token_file"))
_LOGINS: Final = ("token", "cluster")
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}

ClusterLogin = Literal["", "sasl", "other"]
"""How a process logs in to the cluster; "" if it does not.

With "other", its ports cannot have the cluster check a caller's password.
"""


class Default(str):
    """An argument's default, which the environment and the file override."""

    __slots__ = ()


DEFAULT_HTTP: Final = Default("127.0.0.1:6066+")
NO_HTTP: Final = Default("")


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """The settings of `[worker]`. `App.run` explains each of them."""

    state_dir: str | None = None
    http: str | None = None
    state_memory: str | None = None
    standbys: bool = False
    transport: str | None = None


def worker_settings(file: ConfigFile, given: WorkerSettings) -> WorkerSettings:
    """What is given, over the environment, over `[worker]`.

    Raises:
        ConfigError: an unknown key, or an invalid value.
    """
    found = _values(file, "worker", WORKER_VARIABLES, paths=("state_dir",))
    standbys = _boolean(found, "standbys")
    http = given.http
    if isinstance(http, Default):
        http = found.get("http", str(http)) or None
    return WorkerSettings(
        state_dir=found.get("state_dir") if given.state_dir is None else given.state_dir,
        http=http,
        state_memory=given.state_memory or found.get("state_memory"),
        standbys=given.standbys or standbys,
        transport=given.transport or found.get("transport"),
    )


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """The settings for protecting and reaching HTTP ports. Empty values are not set."""

    token: str = field(default="", repr=False)
    token_file: str = ""
    certificate: str = ""
    key: str = ""
    """Needed unless the certificate's file has the key too."""
    ca: str = ""
    server_name: str = ""
    """The name to expect in a worker's certificate, in place of its address."""
    allow_hosts: str = ""
    worker: str = ""
    """The worker that `flowlog state` asks."""
    metrics_token: str = field(default="", repr=False)
    metrics_token_file: str = ""
    logins: str = ""
    """With "cluster", people also log in as users of the cluster."""
    insecure: bool = False
    """Without a token, ports ask for no login, wherever they listen."""
    cluster_login: ClusterLogin = field(default="", compare=False)
    """`ClientSettings` sets it. It is no key of the file."""
    own_login: Callable[[], str] | None = field(default=None, repr=False, compare=False)
    """Gives the user's login to the cluster as an Authorization header. It is no key of the file."""
    names_login: Callable[[], bool] | None = field(default=None, repr=False, compare=False)
    """Whether the user has named a login, which then takes the token's place. No key either."""

    def without_login(self) -> HttpSettings:
        """These settings without the user's login. A server shows other servers only the token."""
        return replace(self, own_login=None, names_login=None)

    @property
    def has_personal_logins(self) -> bool:
        return self.logins == "cluster"

    @property
    def has_token(self) -> bool:
        return bool(self.token or self.token_file)

    @property
    def needs_own_token(self) -> bool:
        """Whether the process's ports ask for a login only because it has one to the cluster."""
        return bool(self.cluster_login) and not (self.has_token or self.insecure)

    @property
    def asks_for_login(self) -> bool:
        return self.has_token or self.needs_own_token

    @property
    def admits_users(self) -> bool:
        """Whether the process's ports let the cluster's users log in, and follow their ACLs."""
        by_default = self.needs_own_token and self.cluster_login == "sasl" and not self.logins
        return self.has_personal_logins or by_default

    @property
    def scheme(self) -> str:
        """The URL scheme of a server with these settings."""
        return "https" if self.certificate else "http"

    @property
    def uses_tls(self) -> bool:
        return bool(self.certificate or self.ca)

    def tokens(self) -> list[str]:
        """The tokens, one a line, read anew. Servers accept all of them; clients send the first.

        Raises:
            ConfigError: the file cannot be read, or a token is too weak.
        """
        return _read_tokens("token_file", self.token_file, self.token)

    def metrics_tokens(self) -> list[str]:
        """Like `tokens`, for the tokens that read only `/metrics`. There may be none."""
        if not (self.metrics_token or self.metrics_token_file):
            return []
        return _read_tokens("metrics_token_file", self.metrics_token_file, self.metrics_token)


def _read_tokens(key: str, path: str, given: str) -> list[str]:
    text = read_secret(key, path) if path else given
    tokens = [line.strip() for line in text.splitlines() if line.strip()]
    if not tokens or not all(map(_is_token, tokens)):
        raise ConfigError(
            f"an HTTP token needs {TOKEN_LENGTH_MIN} or more ASCII characters, and no spaces",
            hint="openssl rand -hex 24 makes one",
        )
    return tokens


def _is_token(text: str) -> bool:
    return len(text) >= TOKEN_LENGTH_MIN and all("!" <= letter <= "~" for letter in text)


def http_settings(file: ConfigFile) -> HttpSettings:
    """The environment over `[http]`. No file is read yet.

    Raises:
        ConfigError: an unknown key, or keys that do not fit together.
    """
    paths = ("token_file", "metrics_token_file", "certificate", "key", "ca")
    values: dict[str, Any] = _values(file, "http", HTTP_VARIABLES, paths=paths)
    values["insecure"] = _boolean(values, "insecure")
    found = HttpSettings(**values)
    for key, file_key in _TOKENS:
        if getattr(found, key) and getattr(found, file_key):
            raise ConfigError(f"{key} and {file_key} are both set", hint="keep one of them")
    if found.logins and found.logins not in _LOGINS:
        raise ConfigError(f'logins in [http] must be "token" or "cluster", not {found.logins!r}')
    if found.key and not found.certificate:
        raise ConfigError("[http] has a key, but no certificate")
    return found


def _boolean(values: Mapping[str, str], key: str) -> bool:
    found = _BOOLEANS.get(values.get(key, "false").lower())
    if found is None:
        raise ConfigError(f"{key} must be true or false, not {values[key]!r}")
    return found


def _values(
    file: ConfigFile, section: str, variables: Mapping[str, str], *, paths: Collection[str]
) -> dict[str, str]:
    """The environment over the profile over the table. An empty value in the file unsets a key."""
    layers = file.layers(section)
    for layer in layers:
        for key, text in layer.items():
            if key not in variables:
                raise file.unknown_key(section, key, variables)
            layer[key] = file.located(text) if key in paths else text
    values: dict[str, str] = {}
    for layer in [*layers, file.variables(variables)]:
        for keys in _TOKENS:
            if layer.keys() & keys:  # Either way to give a token overrides both.
                values = {key: text for key, text in values.items() if key not in keys}
        values |= layer
    return {key: text for key, text in values.items() if text}
