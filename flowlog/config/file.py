"""Finds and reads `flowlog.toml`.

The file has one table for each part of flowlog, such as `[client]`. A profile overrides single
keys of them, in tables such as `[profile.prod.client]`. A table's values are read only when it is
asked for, so a command does not need the variables that only the broker's table names.

No current profile is stored, as it is by kubectl: a forgotten one would send commands to
production.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from flowlog.base.text_files import read_text, user_path
from flowlog.errors import ConfigError

FILE_NAME: Final = "flowlog.toml"
FILE_MAX_BYTES: Final = 4 * 2**20
FILE_VARIABLE: Final = "FLOWLOG_CONFIG"
PROFILE_VARIABLE: Final = "FLOWLOG_PROFILE"
SECTIONS: Final = ("client", "worker", "http", "broker")
_PROFILES: Final = "profile"
_VARIABLE: Final = re.compile(r"\$\{(\w+)\}")


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A parsed `flowlog.toml` with its chosen profile, and the environment that overrides it."""

    path: Path | None = None
    """None if there is no file."""
    profile: str = ""
    environ: Mapping[str, str] = field(default_factory=dict, repr=False)
    document: Mapping[str, Any] = field(default_factory=dict, repr=False)

    def layers(self, section: str) -> list[dict[str, str]]:
        """The section's table, then the profile's. Keys are dotted names, values are text.

        Raises:
            ConfigError: an invalid value, or an unset variable.
        """
        tables = [self.document]
        if self.profile:
            tables.append(self.document[_PROFILES][self.profile])
        try:
            flat = [dict(_flat(table.get(section, {}))) for table in tables]
            return [as_text(self.path, values, self.environ) for values in flat]
        except RecursionError:
            raise ConfigError(f"{self.path}: values are nested too deeply") from None

    def variables(self, names: Mapping[str, str]) -> dict[str, str]:
        """The value of each key whose variable is set, and not empty."""
        return {key: text for key, name in names.items() if (text := self.environ.get(name))}

    def located(self, text: str) -> str:
        """A path from the file, made absolute. A relative one starts at the file's folder."""
        if self.path is None or not text:
            return text
        return str(self.path.absolute().parent / user_path(text))

    def unknown_key(self, section: str, key: str, known: Iterable[str]) -> ConfigError:
        """The error for a key that does not exist, with the closest one that does."""
        return ConfigError(
            f"{self.path}: unknown key {key!r} in [{section}]",
            hint=suggestion(key, known) or "see docs/operating/configuration.md",
        )


def load_config(
    path: str | os.PathLike[str] | None = None,
    profile: str | None = None,
    environ: Mapping[str, str] = os.environ,
) -> ConfigFile:
    """Read the file that `find_file` finds. Without a `profile`, FLOWLOG_PROFILE names it.

    Raises:
        ConfigError: the file or the profile is missing, or the file has an unknown section.
        FlowlogError: the file is too large, or is not text.
    """
    profile = profile or environ.get(PROFILE_VARIABLE, "")
    found = find_file(path, profile, environ)
    if found is not None:
        return parse_config(found, read_text(found, max_bytes=FILE_MAX_BYTES), profile, environ)
    if profile:
        raise ConfigError(
            f"no profile {profile!r}: there is no {FILE_NAME} here or in {_user_folder(environ)}",
            hint=f"name the file with --config or {FILE_VARIABLE}",
        )
    return ConfigFile(environ=environ)


def find_file(
    chosen: str | os.PathLike[str] | None,
    profile: str = "",
    environ: Mapping[str, str] = os.environ,
) -> Path | None:
    """The chosen file, else FLOWLOG_CONFIG, else flowlog.toml in the current folder.

    The user's own folder comes last, and only for a profile: no program is redirected unasked.

    Raises:
        ConfigError: a file that was named is not there.
    """
    if chosen is None:
        chosen = environ.get(FILE_VARIABLE) or None
    if chosen is not None:
        path = user_path(chosen)
        if not path.exists() or path.is_dir():
            raise ConfigError(f"no file {os.fspath(chosen)!r}")
        return path
    folders = [Path(), _user_folder(environ)] if profile else [Path()]
    return next((path for folder in folders if os.path.isfile(path := folder / FILE_NAME)), None)


def parse_config(path: Path, text: str, profile: str, environ: Mapping[str, str]) -> ConfigFile:
    """Parse the file's text, and check its sections.

    Raises `ConfigError`: bad syntax, an unknown section, or no such profile.
    """
    import tomllib

    try:
        document = tomllib.loads(text)
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    except RecursionError:
        raise ConfigError(f"{path}: values are nested too deeply") from None
    _check_tables(path, document, (*SECTIONS, _PROFILES))
    profiles = document.get(_PROFILES, {})
    _check_tables(path, profiles, profiles, prefix=f"{_PROFILES}.")
    for name, tables in profiles.items():
        _check_tables(path, tables, SECTIONS, prefix=f"{_PROFILES}.{name}.")
    if profile and profile not in profiles:
        raise ConfigError(
            f"{path}: no profile {profile!r}",
            hint=suggestion(profile, profiles) or f"it has {', '.join(profiles) or 'none'}",
        )
    return ConfigFile(path, profile, environ, document)


def suggestion(name: str, known: Iterable[str]) -> str:
    """A hint with the closest known name; "" if none is close."""
    close = get_close_matches(name, list(known), n=1)
    return f"did you mean {close[0]!r}?" if close else ""


def as_text(
    path: Path | None, values: Mapping[str, Any], environ: Mapping[str, str]
) -> dict[str, str]:
    """The values as a command line would give them, with each `${VARIABLE}` filled in."""

    def variable(name: str, match: re.Match[str]) -> str:
        if match[1] not in environ:
            raise ConfigError(f"{path}: {name}: environment variable {match[1]} is not set")
        return environ[match[1]]

    def text(name: str, value: Any) -> str:
        if isinstance(value, bool):
            return "true" if value else "false"
        if isinstance(value, str):
            return _VARIABLE.sub(lambda match: variable(name, match), value)
        if isinstance(value, int | float):
            return str(value)
        if isinstance(value, list):
            return ",".join(text(name, item) for item in value)
        raise ConfigError(f"{path}: {name}: a {type(value).__name__} is not a valid value")

    return {name: text(name, value) for name, value in values.items()}


def prefixed_variables(environ: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Settings from variables: after the prefix, `NODE_ID` is `node.id`."""
    return {
        variable.removeprefix(prefix).lower().replace("_", "."): value
        for variable, value in sorted(environ.items())
        if variable.startswith(prefix)
    }


def _check_tables(
    path: Path, tables: Mapping[str, Any], known: Iterable[str], *, prefix: str = ""
) -> None:
    for name, table in tables.items():
        if name not in known:
            places = ", ".join(f"[{prefix}{section}]" for section in SECTIONS)
            raise ConfigError(
                f"{path}: unknown section {prefix + name!r}",
                hint=suggestion(name, known) or f"settings go under {places}",
            )
        if not isinstance(table, dict):
            raise ConfigError(f"{path}: {prefix}{name} must be a table")


def _flat(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _flat(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


def _user_folder(environ: Mapping[str, str]) -> Path:
    return user_path(environ.get("XDG_CONFIG_HOME") or "~/.config") / "flowlog"
