"""The tables of `flowlog.toml` whose keys are flowlog's own."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from flowlog.errors import ConfigError

from .file import ConfigFile

WORKER_VARIABLES: Final = {
    "state_dir": "FLOWLOG_STATE_DIR",
    "state_memory": "FLOWLOG_STATE_MEMORY",
    "http": "FLOWLOG_WORKER_HTTP",
    "standbys": "FLOWLOG_STANDBYS",
}
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}


class Default(str):
    """An argument's default, which the environment and the file override."""

    __slots__ = ()


DEFAULT_HTTP: Final = Default("127.0.0.1:6066+")
NO_HTTP: Final = Default("")


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """See `App.run`."""

    state_dir: str | None = None
    http: str | None = None
    state_memory: str | None = None
    standbys: bool = False


def worker_settings(file: ConfigFile, given: WorkerSettings) -> WorkerSettings:
    """What is given, over the environment, over `[worker]`.

    Raises:
        ConfigError: an unknown key, or an invalid value.
    """
    found = _values(file, "worker", WORKER_VARIABLES, paths=("state_dir",))
    standbys = _BOOLEANS.get(found.get("standbys", "false").lower())
    if standbys is None:
        raise ConfigError(f"standbys must be true or false, not {found['standbys']!r}")
    http = given.http
    if isinstance(http, Default):
        http = found.get("http", str(http)) or None
    return WorkerSettings(
        state_dir=found.get("state_dir") if given.state_dir is None else given.state_dir,
        http=http,
        state_memory=given.state_memory or found.get("state_memory"),
        standbys=given.standbys or standbys,
    )


def _values(
    file: ConfigFile, section: str, variables: Mapping[str, str], *, paths: Collection[str]
) -> dict[str, str]:
    """The environment over the profile over the table. An empty value in the file unsets a key."""
    values: dict[str, str] = {}
    for layer in file.layers(section):
        for key, text in layer.items():
            if key not in variables:
                raise file.unknown_key(section, key, variables)
            values[key] = file.located(text) if key in paths else text
    values |= file.variables(variables)
    return {key: text for key, text in values.items() if text}
