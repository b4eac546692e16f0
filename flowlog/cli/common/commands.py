"""The click classes of flowlog's commands, and the prompt that confirms a destructive one.

The classes add the common options everywhere, and import a sub-command only when it is called.

`flowlog --help` must be fast, so a group knows its commands by name, module and one line of
help; the module, and what it imports, is loaded for the command that runs.

click is used directly, because uvicorn needs it anyway. typer would bring more packages, and
argparse lacks lazy groups, shell completion and environment variables.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from importlib import import_module
from typing import Any, Final

import click

from flowlog.base.logs import set_data_option
from flowlog.errors import FlowlogError

from . import options
from .exits import ExitCode, close_standard_output

HELP_NAMES: Final[dict[str, Any]] = {
    "help_option_names": ["-h", "--help"],
    "max_content_width": 100,
}


class Command(click.Command):
    """A command with the common options; they come last in its help."""

    connects = True
    prints = True
    logs = False
    reads_config = False
    """Whether it takes settings from `flowlog.toml` although it does not connect."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("context_settings", HELP_NAMES)
        super().__init__(*args, **kwargs)
        own = {flag for parameter in self.params for flag in parameter.opts}
        self._takes_data = self.connects and not self.logs and "--data" not in own
        if self.connects or self.reads_config:
            self.params.extend(
                option for option in options.file_options() if own.isdisjoint(option.opts)
            )
        if self._takes_data:
            self.params.extend(options.data_options())
        self.params.extend(_common(connects=self.connects, prints=self.prints))
        if self.logs:
            self.params.extend(options.log_options())

    def invoke(self, ctx: click.Context) -> Any:
        chosen = options.of(ctx)
        chosen.configure_logging(least=1 if self.logs else 0)
        chosen.warn_of_secrets(chosen.properties)
        if chosen.properties and "properties" in ctx.params:  # See `options.broker_settings`.
            options.log.warning(
                "-X before %r is for clients; write a broker's settings after it", ctx.info_name
            )
        if chosen.data_dir and not self._takes_data:
            raise click.UsageError(f"{ctx.info_name!r} takes no --data before its name", ctx)
        set_data_option(chosen.data_option())
        ctx.with_resource(chosen.opened)  # First, so that the broker outlasts all its clients.
        try:
            return super().invoke(ctx)
        except BrokenPipeError:  # click itself would end with 1
            close_standard_output()
            ctx.exit(ExitCode.BROKEN_PIPE)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        _format_options(self, ctx, formatter)


class LocalCommand(Command):
    """A command that does not connect to a broker."""

    connects = False


class ProcessCommand(Command):
    """A command that runs until it is stopped: it prints no table and logs what happens."""

    connects = False
    prints = False
    logs = True
    reads_config = True


class Group(click.Group):
    """A group with the common options whose commands may live in modules not yet imported."""

    command_class = Command
    connects = True

    def __init__(
        self,
        *args: Any,
        lazy: Mapping[str, tuple[str, str]] | None = None,
        sections: Mapping[str, Collection[str]] | None = None,
        **kwargs: Any,
    ) -> None:
        """`sections` sorts all commands under headings in the help."""
        kwargs.setdefault("context_settings", HELP_NAMES)
        kwargs.setdefault("subcommand_metavar", "COMMAND [ARGS]...")
        super().__init__(*args, **kwargs)
        self._lazy = dict(lazy or {})
        self._sections = sections
        if self.connects:
            self.params.extend(options.file_options())
            self.params.extend(options.data_options())
        self.params.extend(_common(connects=self.connects, prints=True))

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*self._lazy, *(name for name in self.commands if name not in self._lazy)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.commands and cmd_name in self._lazy:
            module, _help = self._lazy[cmd_name]
            command = import_module(module).command
            assert isinstance(command, click.Command), f"{module}.command is not a command"
            self.add_command(command, cmd_name)
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if self.get_command(ctx, name) is None and not name.startswith("-"):
            close = get_close_matches(name, self.list_commands(ctx), n=1)
            hint = f" (did you mean {close[0]!r}?)" if close else ""
            raise click.UsageError(f"no command {name!r}{hint}", ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands in the help, without importing them."""
        all_names = self.list_commands(ctx)
        width = max(map(len, all_names), default=0)
        for heading, names in (self._sections or {"Commands": all_names}).items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self._help_line(name)) for name in names])

    def _help_line(self, name: str) -> str:
        if name in self._lazy:
            return self._lazy[name][1]
        return self.commands[name].get_short_help_str(limit=80)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        _format_options(self, ctx, formatter)
        self.format_commands(ctx, formatter)


def _common(*, connects: bool, prints: bool) -> list[click.Parameter]:
    connection = options.connection_options() if connects else []
    output = options.output_options() if prints else []
    return [*connection, *output, *options.verbosity_options()]


def _format_options(
    command: click.Command, ctx: click.Context, formatter: click.HelpFormatter
) -> None:
    sections: dict[str, list[tuple[str, str]]] = {"Options": [], "Common options": []}
    for parameter in command.get_params(ctx):
        row = parameter.get_help_record(ctx)
        if row is not None and isinstance(parameter, click.Option):
            common = getattr(parameter, "is_common", False) or parameter.name == "help"
            sections["Common options" if common else "Options"].append(row)
    for title, rows in sections.items():
        if rows:
            with formatter.section(title):
                formatter.write_dl(rows)


def confirm(name: str, warning: str) -> None:
    """Ask the user to type the name; without a terminal, refuse.

    Raises:
        FlowlogError: CONFIRMATION_NEEDED.
    """
    if sys.stdin.isatty():
        print(f"{warning}; type {name!r} to continue: ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip() == name:
            return
    raise FlowlogError(
        f"{warning}, and it was not confirmed", code="CONFIRMATION_NEEDED", hint="add --yes"
    )
