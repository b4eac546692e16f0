"""The generated pages."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from . import cli_page, errors_page, http_page, python_page, settings_page
from .markdown import table

ROOT: Final = Path(__file__).parents[2]
NOTICE: Final = "<!-- Written by scripts/docs. Change its source, not this page. -->"


def generated(root: Path) -> dict[str, str]:
    """The text of each page, by its path in the repository."""
    blocks = {
        "docs/reference/python.md": python_page.blocks(),
        "docs/reference/cli.md": cli_page.blocks(),
        "docs/reference/settings.md": settings_page.blocks(),
        "docs/reference/http.md": http_page.blocks(),
        "docs/reference/errors.md": errors_page.blocks(),
        "docs/decisions/README.md": _decisions(root),
    }
    return {name: "\n\n".join(filter(None, [*b, NOTICE])) + "\n" for name, b in blocks.items()}


def stale(root: Path) -> list[str]:
    """The pages that are missing, or differ from what the code gives."""
    return [
        name
        for name, text in generated(root).items()
        if not (root / name).exists() or (root / name).read_text(encoding="utf-8") != text
    ]


def write(root: Path) -> None:
    for name, text in generated(root).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8", newline="\n")


def _decisions(root: Path) -> list[str]:
    rows = []
    for path in sorted(root.glob("docs/decisions/[0-9]*.md")):
        number, heading = path.name[:4], path.read_text(encoding="utf-8").partition("\n")[0]
        title = heading.lstrip("# ").removeprefix(number).removeprefix(str(int(number)))
        rows.append((number, f"[{title.lstrip('.: ')}]({path.name})"))
    return ["# Decisions", "Why flowlog is built as it is.", table(("number", "decision"), rows)]
