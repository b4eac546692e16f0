"""Options that every command takes, before or after its name.

`flowlog -b HOST:PORT topics list` and `flowlog topics list -b HOST:PORT` mean the same; the
innermost wins. What no flag gives comes from the environment, then from `flowlog.toml`.

`Options` also turns them into a client of the cluster, and sets up logging. With `--data`, a
command works on a *data folder* instead: the local topics and tables of `flowlog run` or `flowlog
dev`.
"""

from __future__ import annotations

import logging
import math
import os
import shlex
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from flowlog.base.logs import FORMAT_VARIABLE, RARELY, configure_logging, escaped, say
from flowlog.base.text_values import parse_duration
from flowlog.config.secrets import is_secret
from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from flowlog.config.file import ConfigFile
    from flowlog.config.sections import HttpSettings
    from flowlog.running.data_folder import OpenFolder
    from flowlog.running.stored_tables import StoredTables

log: Final = logging.getLogger("flowlog.cli")

OUTPUTS: Final = ("table", "wide", "json", "jsonl", "csv")
_CONNECTING: Final = {
    *("acl", "app", "backup", "cluster", "consume", "dlq", "groups"),
    *("produce", "quotas", "topics", "txn", "users", "worker"),
}
_WITH_DATA: Final = _CONNECTING - {"worker"} | {
    *("doctor", "export", "run", "sink", "source", "sql", "state")
}
_LEVELS: Final = (logging.WARNING, logging.INFO, logging.DEBUG)


@dataclass
class Options:
    """The common options of one run; one object per process, filled while arguments are read."""

    bootstrap: str = ""
    properties: list[str] = field(default_factory=list, repr=False)
    secrets: dict[str, str] = field(default_factory=dict, repr=False)
    """Properties from a prompt, or from the parent process."""
    defaults: list[str] = field(default_factory=list)
    """The command's own properties, which all of the user's override."""
    replaced: set[str] = field(default_factory=set)
    """The user's properties that do not apply, because a flag of the command sets the same."""
    user: str = ""
    """Who the last `settings` log in as."""
    config_file: str = ""
    profile: str = ""
    timeout_s: float = 0.0
    output: str = ""
    quiet: bool = False
    verbosity: int = 0
    color: bool | None = None
    log_level: str = ""
    data_dir: str = ""
    has_own_broker: bool = False
    """Whether the command's broker and data end with it, so that no hint can name them."""
    opened: ExitStack = field(default_factory=ExitStack, repr=False, compare=False)
    """What has been opened for `data_dir`. It stays open until the command ends."""
    _folder: OpenFolder | None = None
    _stored: StoredTables | None = None

    def folder(self) -> OpenFolder:
        """The folder of --data, with a broker on it from the first call on."""
        from flowlog.running.data_folder import open_for_command

        if self._folder is None:
            if self.given_bootstrap():
                raise ConfigError(
                    "a command has either a data folder or a cluster", hint="leave out --data or -b"
                )
            self._folder = self.opened.enter_context(open_for_command(self.data_dir, self.note))
        return self._folder

    def has_stopped_folder(self) -> bool:
        """Whether --data names a folder on which nothing else runs, so that no worker will come."""
        return bool(self.data_dir) and self.folder().is_stopped

    def stored_tables(self) -> StoredTables:
        """Serve the tables of a stopped folder. From now on, `settings` name them."""
        from flowlog.running.stored_tables import StoredTables

        if self._stored is None:
            self._stored = StoredTables(self.folder(), self.opened)
            command = self.completed("flowlog run APP")
            if self.folder().folder.unfinished_run.exists():
                self.note(
                    "warning: the last run did not finish, so the tables may lack rows;"
                    f" running it again completes them: {command}"
                )
            for app in self._stored.unrecorded:
                self.note(f"warning: the tables of {app} can be read after its next run: {command}")
        return self._stored

    def cluster(self) -> Any:
        """The cluster that the options name, not connected yet."""
        from flowlog.client.cluster import Cluster

        return Cluster(self.settings(), on_wait=self.note, retries_timeouts=True)

    def config(self) -> ConfigFile:
        """`flowlog.toml` with the chosen profile."""
        from flowlog.config.file import load_config

        return load_config(self.config_file or None, self.profile)

    def given_bootstrap(self) -> str | None:
        """The brokers that the flags name."""
        from flowlog.client.resolving import BOOTSTRAP_NAMES

        shown, _ = split_secrets(self.properties)
        is_inherited = self.bootstrap == os.environ.get("FLOWLOG_BOOTSTRAP")
        given = [value for name, value in shown.items() if name in BOOTSTRAP_NAMES]
        named = [address for address in ("" if is_inherited else self.bootstrap, *given) if address]
        if len(set(named)) > 1:
            log.warning("the flags name different brokers; using %s", named[-1], extra=RARELY)
        return named[-1] if named else None

    def settings(self, *, serves_people: bool = False) -> Any:
        """How to reach the cluster that the options, the environment and the file name."""
        from flowlog.client.resolving import BOOTSTRAP_NAMES, resolve_settings

        if self.data_dir:
            return self._folder_settings()
        shown, secrets = split_secrets(self.properties)
        shown = {name: value for name, value in shown.items() if name not in BOOTSTRAP_NAMES}
        settings = resolve_settings(
            self.given_bootstrap(),
            shown | secrets | self.secrets,
            timeout_s=self.timeout_s,
            file=self.config(),
            ask_password=self._ask_password if sys.stderr.isatty() else None,
            serves_people=serves_people,
        )
        self.user = settings.user
        defaults, _ = split_secrets(self.defaults)
        kept = {
            name: value for name, value in settings.properties.items() if name not in self.replaced
        }
        return replace(settings, properties={**defaults, **kept})

    def _folder_settings(self) -> Any:
        """The settings for the data folder's broker.

        Logins and addresses in the environment and the file are ignored: they are another
        cluster's.
        """
        from flowlog.client.resolving import client_properties

        settings = self.folder().settings
        shown, secrets = split_secrets(self.properties)
        given = {
            name: value
            for name, value in client_properties(shown | secrets).items()
            if name not in self.replaced
        }
        return replace(
            settings,
            properties=split_secrets(self.defaults)[0] | given,
            timeout_s=self.timeout_s or settings.timeout_s,
            http=self.http(),
            stored_tables=tuple(self._stored.tables) if self._stored else (),
        )

    def http(self) -> HttpSettings:
        """The token and TLS of HTTP ports."""
        from flowlog.client.resolving import configured_login
        from flowlog.config.sections import HttpSettings, http_settings

        if self.has_stopped_folder():
            return HttpSettings()
        http = http_settings(self.config())
        if self.data_dir:  # The worker of `flowlog dev` has the file's token, and no users.
            return replace(http, worker="", logins="")
        with suppress(ConfigError):  # A command that needs `[client]` reports its mistakes.
            login = configured_login(split_secrets(self.properties)[0], self.config())
            http = replace(http, cluster_login=login)
        if not (http.has_personal_logins or (not http.logins and http.cluster_login == "sasl")):
            return http
        # The client's settings are read only if they are needed: they may ask for a password.
        return replace(
            http,
            own_login=lambda: str(self.settings().http.own_login()),
            names_login=self._names_login,
        )

    def _names_login(self) -> bool:
        from flowlog.client.resolving import names_login

        return names_login(split_secrets(self.properties)[0], self.config())

    def state_dir(self, given: str | None) -> str:
        """Where the workers of this machine keep their tables."""
        from flowlog.config.sections import WorkerSettings, worker_settings

        if self.data_dir:
            if given is not None:
                raise click.UsageError(
                    "with --data, the tables are in that folder: leave out --state-dir"
                )
            return str(self.folder().folder.state_dir)
        configured = worker_settings(self.config(), WorkerSettings(given)).state_dir
        return "flowlog-state" if configured is None else configured

    def _ask_password(self, user: str) -> str:
        from getpass import getpass

        self.secrets["sasl.password"] = getpass(f"Password for {escaped(user)}: ")
        return self.secrets["sasl.password"]

    def warn_of_secrets(self, properties: Iterable[str]) -> None:
        """Warn once of each secret that is given with -X."""
        for name in dict.fromkeys(text.partition("=")[0].strip() for text in properties):
            if is_secret(name):
                log.warning(
                    "other users can see -X %s in the process list; put it in a file or in the"
                    " environment (docs/operating/configuration.md)",
                    name,
                )

    def completed(self, command: str) -> str:
        """Add this run's cluster, file and profile to a suggested command that needs them."""
        words = command.split()
        if self.data_dir:
            return self._with_data(command)
        if self.has_own_broker and words[:1] == ["flowlog"] and words[1:2] != ["run"]:
            return "" if _WITH_DATA.intersection(words[1:2]) else command
        if words[:1] != ["flowlog"] or not _CONNECTING.intersection(words[1:2]):
            return command
        flags = {"-b": self.bootstrap, "--config": self.config_file, "--profile": self.profile}
        if words[1] == "acl":  # It is for an administrator, who has another profile.
            from flowlog.client.permissions import for_user

            command = for_user(command, self.user)
            del flags["--profile"]
        if "--bootstrap" in words:
            del flags["-b"]
        if words[1:3] == ["topics", "create"]:  # Its own --config is a topic's setting.
            del flags["--config"]
        for flag, value in flags.items():
            if value and not {flag, "--help"}.intersection(words):
                command += f" {flag} {shlex.quote(value)}"
        return command

    def data_option(self) -> str:
        """As in " --data shop"; "" without a data folder."""
        return self.data_dir and f" --data {shlex.quote(self.data_dir)}"

    def _with_data(self, command: str) -> str:
        """Adapt a suggested command to --data.

        The worker of a data folder is its next run, unless `flowlog dev` has it open.
        """
        if command.startswith("flowlog worker "):
            is_dev = self._folder is not None and self._folder.holder.use == "dev"
            command = command.replace("worker", "dev" if is_dev else "run", 1)
        words = command.split()
        takes_data = words[:1] == ["flowlog"] and {"dev", *_WITH_DATA}.intersection(words[1:2])
        if not takes_data or {"--data", "--help"}.intersection(words):
            return command
        return command + self.data_option()

    def note(self, text: str) -> None:
        """Print a note on standard error, unless --quiet is given."""
        if not self.quiet:
            say(escaped(text))

    def configure_logging(self, *, least: int = 0) -> None:
        """Log to standard error. Level: warning; info with -v, debug with -vv, error with -q.

        `least` is the minimum verbosity.
        """
        verbosity = max(self.verbosity, least)
        level = _LEVELS[min(verbosity, 2)]
        if self.quiet:
            level = logging.ERROR
        if self.log_level:
            level = getattr(logging, self.log_level.upper())
        configure_logging(level)
        # A refused connection is reported once, as the command's error; librdkafka repeats it.
        librdkafka = logging.CRITICAL if verbosity == 0 else level
        logging.getLogger("flowlog.client.librdkafka").setLevel(librdkafka)
        # boto3 tells where it found each setting, and at its debug level it logs signed headers.
        logging.getLogger("botocore").setLevel(max(level, logging.WARNING))
        # `flowlog dev` reports changed files itself.
        logging.getLogger("watchfiles").setLevel(max(level, logging.WARNING))

    def use_color(self) -> bool:
        """Whether to colour what goes to standard output."""
        if self.color is not None:
            return self.color
        return sys.stdout.isatty()


class Seconds(click.FloatRange):
    """A click type for a number of seconds, or a duration with a unit, such as 500ms or 2m."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            seconds = float(value)
        except ValueError:
            try:
                seconds = parse_duration(value) / 1000
            except ConfigError as error:
                self.fail(f"{error}; {error.hint}", param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a number of seconds", param, ctx)
        return super().convert(seconds, param, ctx)


def broker_settings(text: str) -> Callable[[Any], Any]:
    """The option -X of the commands that take a broker's settings, with this help text."""
    names = "-X", "--property", "properties"
    return click.option(
        *names,
        multiple=True,
        type=property_text,
        metavar="KEY=VALUE",
        help=text,
    )


def replacing(*names: str) -> Callable[[click.Context, click.Parameter, Any], Any]:
    """The callback of a flag that overrides these client properties when it is given."""

    def callback(context: click.Context, parameter: click.Parameter, value: Any) -> Any:
        if context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE:
            of(context).replaced.update(names)
        return value

    return callback


def property_text(text: str) -> str:
    """The click type of `KEY=VALUE`. It fails before another message can quote a stray secret."""
    from flowlog.client.settings import parse_property

    parse_property(text)
    return text


def split_secrets(properties: Iterable[str]) -> tuple[dict[str, str], dict[str, str]]:
    """Read `KEY=VALUE` texts; return those that may be shown, and the secrets."""
    from flowlog.client.settings import parse_property

    given = dict(map(parse_property, properties))
    secrets = {name: given.pop(name) for name in list(given) if is_secret(name)}
    return given, secrets


def child_environment() -> dict[str, str]:
    """The variables that give a child process the running command's file and profile."""
    context = click.get_current_context(silent=True)
    chosen = Options() if context is None else of(context)
    variables = {"FLOWLOG_CONFIG": chosen.config_file, "FLOWLOG_PROFILE": chosen.profile}
    return {name: value for name, value in variables.items() if value}


def current() -> Options:
    """The running command's common options."""
    return of(click.get_current_context())


def of(context: click.Context) -> Options:
    """The common options of the run that the context belongs to."""
    root = context.find_root()
    if not isinstance(root.obj, Options):
        root.obj = Options()
    return root.obj


def _store(name: str) -> Callable[[click.Context, click.Parameter, Any], None]:
    def callback(context: click.Context, parameter: click.Parameter, value: Any) -> None:
        options = of(context)
        if name == "properties":
            options.properties.extend(value)
        elif name == "log_format":
            if value:  # Through the environment, it also reaches child processes.
                os.environ[FORMAT_VARIABLE] = value
        elif name == "no_color":
            options.color = False if value else options.color
        elif name == "verbosity":
            options.verbosity = max(options.verbosity, value)
        elif value and not (_from_environment(context, parameter) and getattr(options, name)):
            setattr(options, name, value)

    return callback


def _from_environment(context: click.Context, parameter: click.Parameter) -> bool:
    """Whether a value comes from a variable, which must not override an outer command's flag."""
    assert parameter.name is not None
    return context.get_parameter_source(parameter.name) is ParameterSource.ENVIRONMENT


def _option(name: str, *flags: str, **settings: Any) -> click.Option:
    option = click.Option([*flags], expose_value=False, callback=_store(name), **settings)
    option.is_common = True  # type: ignore[attr-defined]  # our mark on click's object
    return option


def file_options() -> list[click.Parameter]:
    """Which settings to take from a file."""
    return [
        _option(
            "profile",
            "--profile",
            metavar="NAME",
            envvar="FLOWLOG_PROFILE",
            help="Use this profile of the configuration file.",
        ),
        _option(
            "config_file",
            "--config",
            metavar="FILE",
            envvar="FLOWLOG_CONFIG",
            help="The configuration file (default flowlog.toml, if it exists).",
        ),
    ]


def connection_options() -> list[click.Parameter]:
    """How to reach a cluster."""
    return [
        _option(
            "bootstrap",
            "-b",
            "--bootstrap",
            metavar="HOST:PORT,...",
            envvar="FLOWLOG_BOOTSTRAP",
            help="Bootstrap brokers (default 127.0.0.1:9092).",
        ),
        _option(
            "properties",
            "-X",
            "--property",
            type=property_text,
            metavar="KEY=VALUE",
            multiple=True,
            help="A librdkafka property, such as security.protocol=ssl.",
        ),
        _option(
            "timeout_s",
            "--timeout",
            type=Seconds(min=0, min_open=True),
            metavar="SECONDS",
            envvar="FLOWLOG_TIMEOUT",
            help="How long to wait for a response (default 10). Reads and produce try twice.",
        ),
    ]


def data_options() -> list[click.Parameter]:
    """A data folder in place of a cluster."""
    text = "Use this folder of flowlog run or flowlog dev, and no cluster."
    return [_option("data_dir", "--data", type=_folder_name, metavar="DIR", help=text)]


def _folder_name(text: str) -> str:
    """Refuse an empty --data: a script's unset variable must not select a cluster."""
    if not text:
        raise ValueError("the folder's name is empty")
    return text


def output_options() -> list[click.Parameter]:
    """How results are printed."""
    return [
        _option(
            "output",
            "-o",
            "--output",
            type=click.Choice(OUTPUTS),
            help="table (default), wide, json (one document), jsonl (a line each), csv.",
        ),
    ]


def verbosity_options() -> list[click.Parameter]:
    """Verbosity and colour."""
    return [
        _option("quiet", "-q", "--quiet", is_flag=True, help="Only errors on standard error."),
        _option("verbosity", "-v", "--verbose", count=True, help="Log more; -vv adds tracebacks."),
        _option("no_color", "--no-color", is_flag=True, envvar="NO_COLOR", help="No colours."),
    ]


def log_options() -> list[click.Parameter]:
    """The log of a long-running process."""
    return [
        _option(
            "log_level",
            "--log-level",
            type=click.Choice(["debug", "info", "warning", "error"]),
            help="Instead of -q and -v (default info).",
        ),
        _option(
            "log_format",
            "--log-format",
            type=click.Choice(["text", "json"]),
            envvar=FORMAT_VARIABLE,
            is_eager=True,
            help="json writes one object a line (default text).",
        ),
    ]
