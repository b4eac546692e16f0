"""The manual is true: its Python runs, its commands exist, its links lead somewhere."""

from __future__ import annotations

import ast
import asyncio
import re
import shlex
import sys
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from types import FunctionType, ModuleType

import click
import pytest

from flowlog.cli.common.options import Options
from flowlog.cli.main import cli
from tests.docs.blocks import BLOCK, DOCS, ROOT, blocks

PAGES = [
    pytest.param(path, id=path.relative_to(ROOT).as_posix())
    for path in (
        *(ROOT / name for name in ("README.md", "CHANGELOG.md", "SECURITY.md")),
        *sorted(DOCS.rglob("*.md")),
    )
]
# The reference is generated: its blocks are signatures and usage lines, which cannot run.
WRITTEN = [page for page in PAGES if not str(page.id).startswith("docs/reference/")]
# These have several files; `docs/test_tutorial.py` and `docs/test_project.py` run them.
SEVERAL_FILES = "docs/guide/first-app.md", "docs/guide/project.md"
SINGLE_MODULES = [page for page in WRITTEN if page.id not in SEVERAL_FILES]


@pytest.mark.parametrize("page", SINGLE_MODULES)
@pytest.mark.thorough
def test_the_python_on_a_page_runs_from_top_to_bottom(
    page: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """One module a page. Functions that are named as tests are called.

    The code of other frameworks is marked `py` instead of `python`, and does not run.
    """
    is_notebook = page.stem == "notebooks"
    module = ModuleType("__main__" if is_notebook else f"guide_{page.stem.replace('-', '_')}")
    monkeypatch.setitem(sys.modules, module.__name__, module)  # dataclasses look their module up
    monkeypatch.chdir(tmp_path)
    flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT if is_notebook else 0
    for block in blocks(page, "python"):
        padded = "\n" * (block.line - 1) + block.text  # so that errors name the page's line
        code = compile(padded, str(page), "exec", flags)
        awaiting = eval(code, module.__dict__)
        if awaiting is not None:
            asyncio.run(awaiting)
    tests = [value for name, value in vars(module).items() if name.startswith("test_")]
    for test in tests:
        assert isinstance(test, FunctionType)
        test()
    vars(module).clear()  # closes the clients that a page has left open


def commands(page: Path) -> Iterator[tuple[int, list[str]]]:
    """The arguments of every `flowlog` on a page, and its line."""
    for block in blocks(page, "console"):
        for number, line in enumerate(block.text.splitlines(), block.line):
            if not line.lstrip().startswith(("$ ", "flowlog ", "| ")):
                continue  # a command's output
            words: list[str] = shlex.split(
                line.removeprefix("$ ").removesuffix("\\"), comments=True
            )
            while words:
                end = words.index("|") if "|" in words else len(words)
                if words[0] == "flowlog":
                    yield number, list(takewhile(lambda word: word != ">", words[1:end]))
                words = words[end + 1 :]


@pytest.mark.parametrize("page", WRITTEN)
def test_the_commands_on_a_page_exist(page: Path) -> None:
    """They are only parsed here; `e2e/test_guide_commands.py` runs those about stream apps."""
    for line, words in commands(page):
        try:
            command: click.Command = cli
            context = command.make_context("flowlog", words, obj=Options())
            while isinstance(command, click.Group):
                rest = [*context._protected_args, *context.args]
                name, found, rest = command.resolve_command(context, rest)
                assert found is not None
                command = found
                context = command.make_context(name, rest, parent=context)
        except click.exceptions.Exit:  # --version and --help end the parsing.
            continue
        except click.ClickException as error:
            pytest.fail(f"{page.name}:{line}: {error.format_message()}")


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives a page's headings."""
    headings = re.findall(r"^#+ (.*)$", BLOCK.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", WRITTEN)
def test_links_lead_to_pages_and_headings(page: Path) -> None:
    broken = []
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", BLOCK.sub("", page.read_text())):
        name, _, anchor = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        leaves_site = page.is_relative_to(DOCS) and not target.is_relative_to(DOCS.resolve())
        if leaves_site or not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link)
    assert not broken, " ".join(broken)


def test_every_decision_is_in_the_index() -> None:
    index = (DOCS / "decisions" / "README.md").read_text()
    names = [page.name for page in (DOCS / "decisions").glob("0*.md")]
    assert [name for name in names if f"({name})" not in index] == []
