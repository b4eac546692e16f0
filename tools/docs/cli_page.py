"""docs/reference/cli.md, from the click commands."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Iterator
from typing import Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.main import COMMANDS, cli

from .markdown import code, fenced, link, prose, table

EXIT_CODES: Final = {
    ExitCode.OK: "Success.",
    ExitCode.FAILED: "Any other [error](errors.md).",
    ExitCode.USAGE: "`USAGE`, `CONFIG` or `APP_NOT_FOUND`: the command cannot run as given.",
    ExitCode.CANNOT_CONNECT: "`CANNOT_CONNECT`.",
    ExitCode.AUTH: "`AUTH_FAILED`.",
    ExitCode.TIMED_OUT: "`TIMED_OUT`.",
    ExitCode.UNHEALTHY: "`flowlog cluster health` found a problem.",
    ExitCode.INCOMPLETE: "`flowlog run` has ended, but records were late, failed or lost, or a file could not be read.",
    ExitCode.INTERRUPTED: "Interrupted by Ctrl-C.",
    ExitCode.BROKEN_PIPE: "The reader of the output has gone, as `head` does.",
}


def blocks() -> Iterator[str]:
    yield "# Command line"
    yield "`flowlog COMMAND --help` prints the same text. `flowlog --version` prints the version."
    yield table(
        ("command", "what it does"),
        [
            (link(code(name), f"flowlog {name}"), prose(text))
            for name, (_, text) in COMMANDS.items()
        ],
    )
    contexts = list(walk())
    yield "## Common options"
    yield "Every command takes `-h`, `-q`, `-v` and `--no-color`. Each lists the others that it takes."
    common = [*options.file_options(), *options.connection_options()]
    common += [*options.output_options(), *options.log_options()]
    yield option_table([*common, *options.verbosity_options()])
    yield "## Environment variables"
    yield "An option on the command line overrides its variable."
    yield table(("variable", "sets"), _variables(contexts))
    yield "## Exit codes"
    yield table(("code", "meaning"), [(str(int(one)), EXIT_CODES[one]) for one in ExitCode])
    for context in contexts[1:]:
        yield from _command(context)


def walk(
    command: click.Command = cli, name: str = "flowlog", parent: click.Context | None = None
) -> Iterator[click.Context]:
    """The context of a command, and of each command below it."""
    context = click.Context(command, parent, name, **command.context_settings)
    yield context
    if isinstance(command, click.Group):
        for child_name in command.list_commands(context):
            child = command.get_command(context, child_name)
            if child is not None and not child.hidden:
                yield from walk(child, child_name, context)


def own_options(command: click.Command) -> list[click.Option]:
    return [one for one in _options(command.params) if not getattr(one, "is_common", False)]


def option_table(parameters: Iterable[click.Parameter]) -> str:
    rows = [(_spelling(one), _meaning(one)) for one in _options(parameters)]
    return table(("option", "meaning"), rows)


def _options(parameters: Iterable[click.Parameter]) -> list[click.Option]:
    return [one for one in parameters if isinstance(one, click.Option) and not one.hidden]


def _command(context: click.Context) -> Iterator[str]:
    command, words = context.command, _words(context)
    yield f"{'#' * len(words)} {' '.join(words)}"
    if not isinstance(command, click.Group):
        arguments = [_argument(one) for one in command.params if isinstance(one, click.Argument)]
        yield fenced("text", " ".join([*words, "[OPTIONS]", *arguments]))
    for text in (command.help, command.epilog):
        for paragraph in inspect.cleandoc(text or "").split("\n\n"):
            is_verbatim = paragraph.startswith("\b")
            yield fenced("text", paragraph[2:]) if is_verbatim else _help(paragraph)
    if isinstance(command, click.Group):
        return
    yield option_table(own_options(command))
    everywhere = {one.name for one in options.verbosity_options()}
    common = [
        code(one.opts[-1])
        for one in _options(command.params)
        if getattr(one, "is_common", False) and one.name not in everywhere
    ]
    yield f"[Common options](#common-options): {', '.join(common)}." if common else ""


def _words(context: click.Context | None) -> list[str]:
    return [] if context is None else [*_words(context.parent), context.info_name or ""]


def _argument(argument: click.Argument) -> str:
    if argument.metavar:
        return argument.metavar
    name = (argument.name or "").upper()
    return (name if argument.required else f"[{name}]") + ("..." if argument.nargs != 1 else "")


def _spelling(option: click.Option) -> str:
    names = [*option.opts, *option.secondary_opts]
    if not (option.is_flag or option.count):
        is_choice = isinstance(option.type, click.Choice)
        kind = "CHOICE" if is_choice else option.type.name.split()[0].upper()
        names[-1] += " " + (option.metavar or kind).replace("|", "/")
    return ", ".join(map(code, names))


def _meaning(option: click.Option) -> str:
    text = option.help or ""
    facts = [_help(text)]
    if isinstance(option.type, click.Choice) and not all(c in text for c in option.type.choices):
        facts.append(f"One of {', '.join(map(code, option.type.choices))}.")
    has_default = type(option.default) in (str, int, float) and option.default != ""
    if has_default and not option.count and "(default" not in text:
        facts.append(f"Default: {code(option.default)}.")
    elif option.secondary_opts and option.default is True:
        facts.append(f"Default: {code(option.opts[-1])}.")
    facts += ["Required."] * option.required + ["Repeatable."] * option.multiple
    if option.envvar:
        facts.append(f"Variable: {code(option.envvar)}.")
    return " ".join(facts)


def _help(text: str) -> str:
    """Help text, with its flags and variables as code."""
    parts = re.split(r"(`[^`]*`)", text)
    word = r"(?<![\w@-])(--?[a-zA-Z][\w-]*|FLOWLOG_\w+…?)"
    parts[::2] = (re.sub(word, r"`\1`", part) for part in parts[::2])
    return prose("".join(parts))


def _variables(contexts: Iterable[click.Context]) -> list[tuple[str, str]]:
    found = {
        code(one.envvar): code(max(one.opts, key=len))
        for context in contexts
        for one in _options(context.command.params)
        if one.envvar
    }
    found["`FLOWLOG_BROKER__…`"] = "a [broker setting](settings.md#broker)"
    found["`FLOWLOG_CLIENT__…`"] = "a [client property](../operating/configuration.md)"
    return sorted(found.items())
