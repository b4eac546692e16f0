"""Docstrings as Markdown: paragraphs, `Args:` and like sections, lists and indented code."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from typing import Final

from .markdown import code, fenced, prose

_SECTION: Final = re.compile(r"(Args|Attributes|Raises|Returns|Yields):\n")
_AROUND_DEFINITIONS: Final = re.compile(r"\n .*\n\n(?=\S)|\n\n(?=@|def |class )")
"""A docstring has one blank line there, and the formatter wants two in a page."""


def blocks(docstring: str) -> Iterator[str]:
    for paragraph in _paragraphs(docstring):
        if section := _SECTION.match(paragraph):
            body = textwrap.dedent(paragraph[section.end() :])
            if section[1] in ("Returns", "Yields"):
                yield f"**{section[1]}** {prose(body)}"
                continue
            yield f"**{'Arguments' if section[1] == 'Args' else section[1]}**"
            yield "\n".join(f"- {code(name)}: {text}" for name, text in _items(body).items())
        elif paragraph.startswith((" ", ">>>")):
            yield fenced("python", _AROUND_DEFINITIONS.sub(r"\g<0>\n", textwrap.dedent(paragraph)))
        elif paragraph.startswith("- "):
            yield "\n".join(f"- {prose(item)}" for item in re.split(r"(?m)^- ", paragraph)[1:])
        else:
            yield prose(paragraph)


def examples(docstring: str) -> list[str]:
    """Its indented blocks of code."""
    return [one for one in _paragraphs(docstring) if one.startswith(" ")]


def arguments(docstring: str) -> dict[str, str]:
    """The meaning of each argument in the `Args:` section."""
    for paragraph in _paragraphs(docstring):
        if paragraph.startswith("Args:\n"):
            return _items(textwrap.dedent(paragraph.partition("\n")[2]))
    return {}


def _paragraphs(docstring: str) -> list[str]:
    """Split at blank lines, except those within an indented block."""
    paragraphs: list[str] = []
    for part in docstring.split("\n\n"):
        if paragraphs and part.startswith(" ") and paragraphs[-1].startswith(" "):
            paragraphs[-1] += "\n\n" + part
        else:
            paragraphs += re.split(r"\n(?=- )", part, maxsplit=1) if part[:2] != "- " else [part]
    return paragraphs


def _items(body: str) -> dict[str, str]:
    items: dict[str, str] = {}
    for item in re.split(r"\n(?=\S)", body):
        name, _, text = item.partition(":")
        items[name] = f"{items.get(name, '')} {prose(text)}".strip()
    return items
