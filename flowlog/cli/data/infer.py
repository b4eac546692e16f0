"""`flowlog infer`: generates a Python class that fits the rows of files or the values of a topic.

It prints the class as source code, with the line that reads that data in an app.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options

from .produce import ProduceCommand
from .produce_options import column_options
from .record_formats import registry_option

if TYPE_CHECKING:
    from flowlog.schema.class_text import ClassWriter

_LINE_CHARACTERS: Final = 88
_OWN_NAMES: Final = ("app", "fl")


@click.command("infer", cls=ProduceCommand)
@click.argument("paths", nargs=-1, metavar="[FILE|FOLDER|PATTERN]")
@click.option("--topic", metavar="NAME", help="Look at the records of this topic.")
@click.option(
    "--format",
    "form",
    type=click.Choice(["csv", "jsonl", "json", "parquet", "lines"]),
    help="By default from the files' names.",
)
@click.option(
    "--encoding", metavar="NAME", help="As cp1252. UTF-8, UTF-16 and UTF-32 are detected."
)
@column_options
@registry_option
def command(paths: tuple[str, ...], topic: str | None, registry: str | None, **given: Any) -> None:
    """Print the Python class for the rows of files, or for the values of a topic.

    It also prints the line that reads them in an app. All rows of all files count, and of a large
    topic its first and last records. The types are those that produce and sql find.
    """
    if len(paths) > 1:
        raise click.UsageError("give one file, folder or pattern; put a pattern in quotes")
    if bool(paths) == (topic is not None):
        raise click.UsageError("give either a file, a folder or a pattern, or --topic NAME")
    if topic is not None and any(given.values()):
        raise click.UsageError("the options for files do not apply to --topic")
    click.echo(_for_files(paths[0], given) if topic is None else _for_topic(topic, registry))


def _for_files(pattern: str, given: Mapping[str, Any]) -> str:
    from flowlog.io.reading.csv.table import column_finder
    from flowlog.schema.class_text import ClassWriter, field_names, literal

    from .infer_files import FileSurvey

    survey = FileSurvey(pattern, given)
    writer = ClassWriter(survey.type, _OWN_NAMES)
    more = survey.options
    if survey.has_columns:
        columns = [field.name for field in survey.type.fields]
        names = field_names(columns, keeps_case=False)
        value = writer.record(survey.type, survey.name, names)
        places_of = column_finder(columns)
        if unmatched := [
            column for place, column in enumerate(columns) if places_of(names[column]) != [place]
        ]:
            more = {"columns": {names[column]: column for column in unmatched}, **more}
    else:
        value = writer.annotation(survey.type, survey.name)
    arguments = [literal(pattern), f"value={value}"]
    arguments += [f"{name}={_source_of(option)}" for name, option in more.items()]
    start = f"{_variable(survey.name, writer)} = app.source("
    name = literal(survey.name)
    source = f"fl.io.files({', '.join(arguments)})"
    if len(line := f"{start}{name}, {source})") > _LINE_CHARACTERS:
        listed = "".join(f"        {argument},\n" for argument in arguments)
        line = f"{start}\n    {name},\n    fl.io.files(\n{listed}    ),\n)"
    return _module(writer, line)


def _for_topic(topic: str, registry: str | None) -> str:
    from flowlog.schema.class_text import ClassWriter, literal

    from .infer_topic import survey_topic

    survey = survey_topic(topic, registry)
    writer = ClassWriter(survey.type, _OWN_NAMES)
    value = writer.annotation(survey.type.optional(False), topic)
    value = f"fl.{survey.format}({value})" if survey.format else value
    key = ", key=bytes" if survey.has_binary_keys else ""
    return _module(
        writer, f"{_variable(topic, writer)} = app.topic({literal(topic)}{key}, value={value})"
    )


def _source_of(option: Any) -> str:
    from flowlog.schema.class_text import literal

    if isinstance(option, dict):
        return f"{{{', '.join(f'{literal(name)}: {literal(value)}' for name, value in option.items())}}}"
    if isinstance(option, str):
        return literal(option)
    return f"[{', '.join(map(literal, option))}]" if isinstance(option, Sequence) else repr(option)


def _variable(name: str, writer: ClassWriter) -> str:
    from flowlog.schema.class_text import field_names

    own = field_names([name], keeps_case=False)[name]
    return f"{own}_rows" if own in writer.taken or own.startswith("column") else own


def _module(writer: ClassWriter, line: str) -> str:
    for name in writer.left_out:
        options.current().note(
            f"warning: the field {name!r} is left out: no class can have that name"
        )
    standard, others = writer.import_lines()
    imports = "\n\n".join(
        filter(None, map("\n".join, (standard, ["import flowlog as fl", *others])))
    )
    gap = "\n\n\n" if writer.classes else "\n\n"
    return gap.join([imports, *writer.classes, f'app = fl.App("app")\n{line}'])
