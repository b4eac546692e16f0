"""`flowlog broker`: merges the settings from flags, environment and file, and runs a broker."""

from __future__ import annotations

import gc
import logging
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from flowlog.base.data_paths import has_broker_data_as_written
from flowlog.base.logs import say
from flowlog.base.ports import is_loopback
from flowlog.base.text_files import EncodingError, read_text
from flowlog.cli.common import options
from flowlog.cli.common.commands import ProcessCommand
from flowlog.cli.common.http_options import allow_host_option, allow_open_ports, console_option
from flowlog.cli.processes import children
from flowlog.config.file import (
    FILE_MAX_BYTES,
    ConfigFile,
    as_text,
    find_file,
    parse_config,
    prefixed_variables,
)
from flowlog.errors import ConfigError

from .java_properties import parse_properties

log: Final = logging.getLogger("flowlog.cli")

_PREFIX: Final = "FLOWLOG_BROKER__"
_TABLE: Final = re.compile(r"^[ \t]*\[", re.MULTILINE)
_STORE: Final = "remote.log.storage.url"
_FOLDERS: Final = ("log.dirs", "log.dir", "metadata.log.dir")


def broker_properties(
    given: Iterable[tuple[str, str]],
    *,
    file: Path | None,
    environ: Mapping[str, str],
    profile: str = "",
) -> dict[str, str]:
    """All settings as text by Kafka's name; the command line overrides environment and file.

    Logs what is ignored or done differently than Apache Kafka would.

    Raises:
        ConfigError: the file cannot be read or holds something that is not a setting.
    """
    from flowlog.broker.config.broker_config import refuse_outranked
    from flowlog.broker.config.translation import translate, without_replaced_quorum

    from_file = {} if file is None else read_file(file, environ, profile)
    given = list(given)
    variables = without_replaced_quorum(prefixed_variables(environ, _PREFIX), dict(given))
    translation = translate(from_file, [*variables.items(), *given])
    refuse_outranked(dict(given), translation.settings)
    return translation.logged()


def read_file(path: Path, environ: Mapping[str, str], profile: str = "") -> dict[str, str]:
    """The settings in a TOML file's `[broker]` tables or in a properties file, as text.

    Raises:
        ConfigError: bad syntax, an unknown section, an invalid value, an unset variable.
        FlowlogError: the file is too large, or is not text.
    """
    try:
        text = _read_text(path)
        if _is_toml(path, text):
            return toml_settings(parse_config(path, text, profile, environ))
        if profile:
            raise ConfigError(f"{path}: no profile {profile!r}: a properties file has none")
        # Kafka, too, ignores spaces after a value.
        values = {name: value.strip() for name, value in parse_properties(text).items()}
        return as_text(path, values, environ)
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    except RecursionError:
        raise ConfigError(f"{path}: values are nested too deeply") from None


def _read_text(path: Path) -> str:
    """A settings file's text. A properties file that is not Unicode is Latin-1, as in Java."""
    try:
        return read_text(path, max_bytes=FILE_MAX_BYTES)
    except EncodingError:
        if ".properties" not in path.name.lower():
            raise
        return read_text(path, encoding="latin-1", max_bytes=FILE_MAX_BYTES)


def _is_toml(path: Path, text: str) -> bool:
    """Whether the file is TOML: by its name, or else by whether it has a table."""
    import tomllib

    name = path.name.lower()
    if name.endswith((".toml", ".properties")):
        return name.endswith(".toml")
    with suppress(tomllib.TOMLDecodeError):
        return tomllib.loads(text).keys() <= {"broker"} or _TABLE.search(text) is not None
    return _TABLE.search(text) is not None


def toml_settings(file: ConfigFile) -> dict[str, str]:
    """The profile over `[broker]`. Relative paths start at the file's folder."""
    from flowlog.broker.config.translation import without_replaced_quorum

    settings: dict[str, str] = {}
    for layer in file.layers("broker"):
        settings = without_replaced_quorum(settings, layer) | layer
    for name in settings:
        is_folder_store = name == _STORE and settings[name] and "://" not in settings[name]
        if is_folder_store or name.endswith((".location", ".file")):
            settings[name] = file.located(settings[name])
    folders = {name: re.split(r"\s*,\s*", settings[name]) for name in _FOLDERS if name in settings}
    if not _stays_in_current_folder(file, [path for paths in folders.values() for path in paths]):
        settings |= {name: ",".join(map(file.located, paths)) for name, paths in folders.items()}
    return settings


def _stays_in_current_folder(file: ConfigFile, folders: Iterable[str]) -> bool:
    """Whether the broker has data under the current folder, where it stays in use; see `data_paths`."""
    for folder in folders:
        if has_broker_data_as_written(folder):
            if Path(folder).resolve() == Path(file.located(folder)).resolve():
                continue
            log.warning(
                "%s: using the data in %s, which is not beside the file; write that path there",
                file.path,
                Path(folder).absolute(),
            )
            return True
    return False


@click.command("broker", cls=ProcessCommand)
@click.option(
    "--config",
    "file",
    metavar="FILE",
    help="Kafka's server.properties, or a TOML file with a [broker] table"
    " (default flowlog.toml, if it exists).",
)
@click.option("--node-id", type=click.IntRange(min=0), help="This node's id (default 1).")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="Where to listen (default 127.0.0.1:9092); port 0 takes a free one.",
)
@click.option(
    "--advertise", metavar="HOST:PORT", help="Address advertised to clients, if different."
)
@click.option(
    "--data-dir",
    metavar="DIR[,DIR]",
    help="Data directory (default flowlog-data); give one per disk.",
)
@click.option(
    "--remote-storage",
    metavar="URL",
    help="Where topics with remote.storage.enable=true keep old segments: s3://bucket/prefix, or a"
    " folder. Use the same on every node.",
)
@click.option(
    "--voters",
    metavar="ID@HOST:PORT,...",
    help="Voters of the metadata quorum, three or five; use the same list on every node.",
)
@click.option(
    "--join",
    metavar="HOST:PORT,...",
    help="Join the cluster that these nodes belong to, whatever voters the settings list.",
)
@click.option(
    "--http",
    metavar="HOST:PORT",
    envvar="FLOWLOG_BROKER_HTTP",
    show_envvar=True,
    help="Serve the console, /metrics, /livez and /readyz here; PORT+ is that port or the next free one.",
)
@allow_host_option
@console_option
@click.option(
    "--processes",
    type=click.IntRange(min=1),
    default=1,
    help="Run a local cluster of this many brokers, one per core, on consecutive ports.",
)
@options.broker_settings("A setting, by its Kafka name.")
@click.option(
    "--insecure",
    is_flag=True,
    help="Allow a non-loopback listener or HTTP port without authentication.",
)
def command(
    file: str | None,
    node_id: int | None,
    listen: str | None,
    advertise: str | None,
    data_dir: str | None,
    remote_storage: str | None,
    voters: str | None,
    join: str | None,
    http: str | None,
    processes: int,
    properties: tuple[str, ...],
    insecure: bool,
) -> int:
    """Run a broker until SIGTERM or Ctrl-C.

    Settings: the command line overrides FLOWLOG_BROKER__… variables, which override the file.
    Prints a line beginning with "ready" on standard error once it serves.
    """
    from flowlog.client.settings import parse_property

    if voters is not None and join is not None:
        raise click.UsageError("--voters and --join are mutually exclusive")
    children.end_with_parent()
    if remote_storage is not None:  # As a setting, it also reaches each of --processes.
        properties += (f"{_STORE}={remote_storage}",)
    given = [parse_property(text) for text in properties]
    if join:
        given = [(name, text) for name, text in given if name != "controller.quorum.voters"]
    given += _flags(
        node_id=node_id,
        listen=listen,
        advertise=advertise,
        data_dir=data_dir,
        voters=voters,
        join=join,
    )
    gc.set_threshold(100_000)  # Imports make many objects and little garbage.
    chosen = options.current()
    chosen.warn_of_secrets(properties)
    given += chosen.secrets.items()
    path = find_file(file or chosen.config_file or None, chosen.profile)
    if path is None:
        chosen.config()  # It refuses a profile without a file.
    elif _is_toml(path, _read_text(path)):
        chosen.config_file = str(path)
    settings = broker_properties(given, file=path, environ=os.environ, profile=chosen.profile)
    if not insecure:
        refuse_open_listener(settings)
    if http:
        _check_http(http, insecure=insecure)
    from flowlog.cli.processes.several_brokers import run_several, warn_if_started_alone

    if processes > 1:
        shown, secrets = options.split_secrets(properties)
        repeated = _repeated(file, shown, insecure=insecure)
        return run_several(processes, settings, repeated, secrets, http=http)
    from flowlog.broker.main import run_broker

    warn_if_started_alone(settings)
    if not http:
        return run_broker(settings)
    from flowlog.broker.metrics.http_port import HttpPort

    port = HttpPort(http, chosen.http(), options.child_environment())
    say(f"http: {port.url}")
    return run_broker(settings, http=port)


def _check_http(address: str, *, insecure: bool) -> None:
    """Raises ConfigError if other machines would reach the HTTP port without a token.

    On loopback, `insecure` is only about the listeners, and the port keeps asking for a login.
    """
    from flowlog.web.server import is_loopback_address, refuse_open_port

    if insecure and not is_loopback_address(address):
        allow_open_ports()
    refuse_open_port(address, options.current().http())


def _repeated(file: str | None, properties: Mapping[str, str], *, insecure: bool) -> list[str]:
    """The arguments to pass to every broker process."""
    arguments = [] if file is None else ["--config", file]
    if insecure:
        arguments.append("--insecure")
    if (level := options.current().log_level) != "":
        arguments += ["--log-level", level]
    for name, value in properties.items():
        arguments += ["-X", f"{name}={value}"]
    return arguments


def _flags(
    *,
    node_id: int | None,
    listen: str | None,
    advertise: str | None,
    data_dir: str | None,
    voters: str | None,
    join: str | None,
) -> Iterator[tuple[str, str]]:
    """The given flags as Kafka settings; the file and environment supply the rest."""
    if node_id is not None:
        yield "node.id", str(node_id)
    if listen is not None:
        yield "listeners", _address(listen)
    if advertise is not None:
        yield "advertised.listeners", _address(advertise)
    if data_dir is not None:
        yield "log.dirs", data_dir
    if voters is not None:
        yield "controller.quorum.voters", voters
    if join is not None:
        yield "controller.quorum.bootstrap.servers", join


def _address(text: str) -> str:
    """`HOST:PORT`, `:PORT` and `HOST` completed; port 0 is allowed, unlike for a client."""
    host, _, port = text.rpartition(":") if ":" in text.strip("[]") else (text, "", "9092")
    if not port.isdigit() or int(port) > 65535:
        raise ConfigError(f"address {text!r} is not HOST:PORT", hint="as in 127.0.0.1:9092")
    return f"{host or '127.0.0.1'}:{port}"


def refuse_open_listener(settings: Mapping[str, str]) -> None:
    """Closed by default: without authentication only this machine may connect.

    Raises:
        ConfigError: a listener that other machines reach.
    """
    from flowlog.broker.config.listeners import LISTENERS, ListenerSettings, endpoints

    for name, endpoint in endpoints(settings, LISTENERS, host="").items():
        weakness = ListenerSettings.of(name, settings).weakness
        if weakness and not is_loopback(endpoint.host):
            raise ConfigError(
                f"{endpoint} accepts remote connections {weakness}",
                hint="listen on 127.0.0.1, use SASL_SSL or SSL with ssl.client.auth=required,"
                " or add --insecure if the network is trusted",
            )
