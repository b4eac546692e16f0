"""Reads the fenced blocks of a page of the manual."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    """A fenced block.

    line: the number of its first line.
    heading: the last heading above it.
    introduction: the text between the previous block and this block.
    """

    language: str
    text: str
    line: int
    heading: str
    introduction: str


def blocks(page: Path, language: str | None = None) -> Iterator[Block]:
    """The page's blocks, including those that are indented in a list."""
    text, heading, previous_end = page.read_text(), "", 0
    for found in BLOCK.finditer(text):
        introduction, previous_end = text[previous_end : found.start()].strip(), found.end()
        heading = [heading, *re.findall(r"^#+ (.*)$", introduction, re.MULTILINE)][-1]
        if language in (None, found[2]):
            body = re.sub(f"^{found[1]}", "", found[3], flags=re.MULTILINE)
            line = text.count("\n", 0, found.start(3)) + 1
            yield Block(found[2], body, line, heading, introduction)


def commands(page: str, heading: str | None = None) -> list[str]:
    """The commands on a page such as "guide/queries", or those under one of its headings."""
    return [
        line.removeprefix("$ ")
        for block in blocks(DOCS / f"{page}.md", "console")
        if heading in (None, block.heading)
        for line in block.text.splitlines()
        if line.startswith("$ ")
    ]
