"""Client settings from all their sources: arguments over the environment over `flowlog.toml`."""

from __future__ import annotations

import logging
import math
import os
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final

from flowlog.base.ports import is_loopback
from flowlog.base.text_values import parse_duration
from flowlog.config.file import ConfigFile, load_config, prefixed_variables
from flowlog.config.secrets import read_secret
from flowlog.config.sections import ClusterLogin, HttpSettings, http_settings
from flowlog.errors import ConfigError

from .properties import ALIASES, COMMON, SECRET_FILES, exists
from .settings import DEFAULT_BOOTSTRAP, DEFAULT_TIMEOUT_S, Address, ClientSettings
from .tokens import TOKEN_COMMAND, TOKEN_FILE, TokenCommand, TokenFile

log: Final = logging.getLogger("flowlog.client")

VARIABLE_PREFIX: Final = "FLOWLOG_CLIENT__"
_VARIABLES: Final = {"bootstrap": "FLOWLOG_BOOTSTRAP", "timeout": "FLOWLOG_TIMEOUT"}
_ALIASES: Final = {"sasl.mechanisms": "sasl.mechanism"}
_SENT_AS_THEY_ARE: Final = ("PLAIN", "OAUTHBEARER")
_ALTERNATIVES: Final = (*SECRET_FILES.items(), ("oauth_cb", TOKEN_FILE, TOKEN_COMMAND))
"""Ways to give one secret. Any of them overrides all of them."""
_SAME_SETTING: Final = (
    *ALIASES.items(),
    ("ssl.ca.location", "ssl.ca.pem"),
    ("ssl.certificate.location", "ssl.certificate.pem", "ssl.keystore.location"),
    ("ssl.key.location", "ssl.key.pem", "ssl.keystore.location"),
)
"""Likewise, but one source may have several of them."""
BOOTSTRAP_NAMES: Final = ("bootstrap.servers", "metadata.broker.list")


def resolve_settings(
    bootstrap: str | None = None,
    properties: Mapping[str, Any] | None = None,
    *,
    timeout_s: float | None = None,
    file: ConfigFile | None = None,
    ask_password: Callable[[str], str] | None = None,
    serves_people: bool = False,
) -> ClientSettings:
    """The arguments over the environment over the profile over `[client]`, with secrets read.

    Args:
        file: what `load_config()` finds unless given.
        ask_password: gets the user's name if the login needs a password and has none.
        serves_people: with personal logins, the process needs no user of its own.

    Raises:
        ConfigError: an unknown key, an invalid value, or a secret that is missing.
    """
    file = file or load_config()
    configured = _configured(file)
    if not bootstrap:
        bootstrap = configured.get("bootstrap") or DEFAULT_BOOTSTRAP
        _warn_if_redirected(file, bootstrap)
    timeout_s = timeout_s or _seconds(configured.get("timeout"))
    shared = {name: value for name, value in configured.items() if name not in _VARIABLES}
    merged = _with_secrets(_overridden(shared, client_properties(properties)))
    http = http_settings(file)
    _complete_login(
        merged, ask_password, needs_user=not (serves_people and http.has_personal_logins)
    )
    settings = ClientSettings(bootstrap, merged, timeout_s, http=with_own_login(http, merged))
    if settings.protocol == "sasl_plaintext" and merged.get("sasl.mechanism") in _SENT_AS_THEY_ARE:
        _warn_of_clear_text(settings.addresses())
    return settings


def client_properties(settings: Mapping[str, Any] | None) -> dict[str, Any]:
    """The user's `settings=` as `-X` would give them; callbacks and other objects stay as they are.

    Raises:
        ConfigError: it is not a mapping from names.
    """
    settings = {} if settings is None else settings
    if not isinstance(settings, Mapping) or not all(isinstance(name, str) for name in settings):
        raise ConfigError(
            "settings= maps the names of librdkafka's properties to their values",
            hint='as in settings={"security.protocol": "ssl"}',
        )
    return {
        name: str(value).lower() if isinstance(value, int | float) else value
        for name, value in settings.items()
    }


def names_cluster(file: ConfigFile) -> bool:
    """Whether the environment or the file gives the brokers' addresses."""
    return "bootstrap" in _configured(file)


def _configured(file: ConfigFile) -> dict[str, Any]:
    """The environment over the file. An empty value unsets a key."""
    values: dict[str, Any] = {}
    for layer in file.layers("client"):
        if unknown := [name for name in layer if not exists(name)]:
            raise file.unknown_key("client", unknown[0], COMMON)
        values = _overridden(values, _with_bootstrap(_located(file, layer)))
    variables = _with_bootstrap(prefixed_variables(file.environ, VARIABLE_PREFIX))
    variables |= file.variables(_VARIABLES)
    return {name: value for name, value in _overridden(values, variables).items() if value != ""}


def _with_bootstrap(layer: Mapping[str, Any]) -> dict[str, Any]:
    return {"bootstrap" if name in BOOTSTRAP_NAMES else name: layer[name] for name in layer}


def _located(file: ConfigFile, layer: Mapping[str, str]) -> dict[str, Any]:
    """Paths and the token command start at the file's folder."""
    located: dict[str, Any] = dict(layer)
    for name, text in layer.items():
        if name.endswith((".location", ".file", ".keytab")) and text != "probe":
            located[name] = file.located(text)
        elif name == TOKEN_COMMAND and text:
            _check_may_run(file)
            located[name] = TokenCommand(text, file.located("."))
    return located


def _check_may_run(file: ConfigFile) -> None:
    """A file that someone else left in the current folder must not run a command."""
    assert file.path is not None
    status = file.path.stat()
    if status.st_uid not in (0, os.getuid()) or status.st_mode & 0o002:
        raise ConfigError(
            f"{file.path} has a {TOKEN_COMMAND}, and another user can change the file",
            hint="it must belong to you or to root, and not be writable for all",
        )


def _overridden(lower: Mapping[str, Any], upper: Mapping[str, Any]) -> dict[str, Any]:
    upper = {_ALIASES.get(name, name): value for name, value in upper.items()}
    dropped = {name for names in _SAME_SETTING if any(map(upper.get, names)) for name in names}
    for names in _ALTERNATIVES:
        given = [name for name in names if upper.get(name)]
        if len(given) > 1:
            raise ConfigError(f"{given[0]} and {given[1]} are both set", hint="keep one of them")
        dropped.update(names if given else ())
    if protocol := str(upper.get("security.protocol", "")).lower():
        # A protocol without a login, or without TLS, leaves their inherited settings behind.
        unused = tuple(part for part in ("sasl", "ssl") if part not in protocol.split("_"))
        dropped.update(name for name in lower if name.startswith(unused) and "." in name)
    return {name: value for name, value in lower.items() if name not in dropped} | upper


def _with_secrets(properties: dict[str, Any]) -> dict[str, Any]:
    """Replace flowlog's own properties by librdkafka's."""
    for name, secret in SECRET_FILES.items():
        if path := properties.pop(name, None):
            properties[secret] = read_secret(name, os.fspath(path))
    if path := properties.pop(TOKEN_FILE, None):
        properties["oauth_cb"] = TokenFile(os.path.abspath(os.path.expanduser(path)))
    if command := properties.pop(TOKEN_COMMAND, None):
        properties["oauth_cb"] = TokenCommand(command) if isinstance(command, str) else command
    return properties


def with_own_login(http: HttpSettings, properties: Mapping[str, Any]) -> HttpSettings:
    """Add the client's login to the settings, if an HTTP port may ask for it."""
    if not (http.has_personal_logins or (not http.logins and _has_login(properties))):
        return http
    return replace(
        http,
        own_login=partial(_authorization, properties),
        names_login=partial(_has_login, properties),
    )


def names_login(properties: Mapping[str, Any], file: ConfigFile) -> bool:
    """Whether these properties, the environment or the file name a login. It reads no secret."""
    return _has_login(_overridden(_configured(file), properties))


def configured_login(properties: Mapping[str, Any], file: ConfigFile) -> ClusterLogin:
    """How these properties, the environment and the file log in. It reads no secret."""
    return ClientSettings(properties=_overridden(_configured(file), properties)).login


def _has_login(properties: Mapping[str, Any]) -> bool:
    """Whether there is a login that HTTP can carry: a user with a password, or a token."""
    if not str(properties.get("security.protocol")).lower().startswith("sasl"):
        return False
    if str(properties.get("sasl.mechanism")).startswith(("PLAIN", "SCRAM")):
        return bool(properties.get("sasl.username"))
    sources = "oauth_cb", TOKEN_FILE, TOKEN_COMMAND
    return properties.get("sasl.mechanism") == "OAUTHBEARER" or any(map(properties.get, sources))


def _authorization(properties: Mapping[str, Any]) -> str:
    """The login as the value of HTTP's header; "" if there is none."""
    from flowlog.security.sasl import client_login

    if (login := client_login(properties)) is None:
        return ""
    if login.get_token is not None:
        return f"Bearer {login.get_token()[0]}"
    return "Basic " + b64encode(f"{login.user}:{login.password}".encode()).decode()


def _complete_login(
    properties: dict[str, Any], ask_password: Callable[[str], str] | None, *, needs_user: bool
) -> None:
    if not str(properties.get("security.protocol")).lower().startswith("sasl"):
        return
    if "oauth_cb" in properties:
        properties.setdefault("sasl.mechanism", "OAUTHBEARER")
    user = properties.get("sasl.username", "")
    takes_password = str(properties.get("sasl.mechanism")).startswith(("PLAIN", "SCRAM"))
    if takes_password and not user:
        if not needs_user:
            return
        raise ConfigError(
            f"{properties['sasl.mechanism']} needs a user",
            hint="choose a --profile that has one, or set sasl.username",
        )
    if takes_password and "sasl.password" not in properties:
        if ask_password is None:
            raise ConfigError(
                f"no password for user {user!r}",
                hint=f"set sasl.password.file or {VARIABLE_PREFIX}SASL_PASSWORD",
            )
        properties["sasl.password"] = ask_password(user)


def _seconds(text: str | None) -> float:
    if text is None:
        return DEFAULT_TIMEOUT_S
    try:
        seconds = float(text)
    except ValueError:
        seconds = parse_duration(text) / 1000
    if not 0 < seconds < math.inf:
        raise ConfigError(f"timeout {text!r} is not a time above zero", hint='as in "30s"')
    return seconds


@cache
def _warn_of_clear_text(addresses: tuple[Address, ...]) -> None:
    if remote := [str(address) for address in addresses if not is_loopback(address.host)]:
        log.warning("the login goes to %s in clear text; use sasl_ssl", ", ".join(remote))


def _warn_if_redirected(file: ConfigFile, bootstrap: str) -> None:
    """A variable that is left over in a shell would send a profile's command to another cluster."""
    own = _with_bootstrap(file.layers("client")[-1]).get("bootstrap") if file.profile else None
    if own and own != bootstrap:
        log.warning(
            "the environment overrides the brokers of profile %s with %s", file.profile, bootstrap
        )
