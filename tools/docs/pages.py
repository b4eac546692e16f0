"""The generated pages.

They are committed as plain Markdown, so that they can be read in a checkout, and so that a change
of the public surface shows in a diff. A plugin such as mkdocstrings renders only on a site, and
knows neither settings nor error codes.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from . import cli_page, errors_page, http_page, metrics_page, python_page, settings_page, types_page

ROOT: Final = Path(__file__).parents[2]
NOTICE: Final = "<!-- Written by scripts/docs. Change its source, not this page. -->"


def generated() -> dict[str, str]:
    """The text of each page, by its path in the repository."""
    blocks = {
        "docs/reference/python.md": python_page.blocks(),
        "docs/reference/types.md": types_page.blocks(),
        "docs/reference/cli.md": cli_page.blocks(),
        "docs/reference/settings.md": settings_page.blocks(),
        "docs/reference/http.md": http_page.blocks(),
        "docs/reference/metrics.md": metrics_page.blocks(),
        "docs/reference/errors.md": errors_page.blocks(),
    }
    return {name: "\n\n".join(filter(None, [*b, NOTICE])) + "\n" for name, b in blocks.items()}


def stale(root: Path) -> list[str]:
    """The pages that are missing, or differ from what the code gives."""
    return [
        name
        for name, text in generated().items()
        if not (root / name).exists() or (root / name).read_text(encoding="utf-8") != text
    ]


def write(root: Path) -> None:
    for name, text in generated().items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8", newline="\n")
