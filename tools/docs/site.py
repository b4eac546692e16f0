"""Builds the site with Zensical, from a copy of docs/ with the changelog added."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

ADDED: Final = {"changelog.md": "CHANGELOG.md", "security.md": "SECURITY.md"}
"""Pages of the site that live at the top of the repository."""
_REMOTE: Final = re.compile(
    r"""<(?:script|img|iframe|link)\b[^>]*\b(?:src|href)=["']?((?:https?:)?//[^"'\s>]+)"""
    r"""|(?:url\(|@import\s+)["']?((?:https?:)?//[^"')\s]+)"""
)


def navigation_problems(root: Path) -> list[str]:
    """Pages outside the navigation, and entries without a page. Decisions have their own index."""
    listed = set(_listed(_config(root)["nav"]))
    docs = root / "docs"
    pages = {path.relative_to(docs).as_posix() for path in docs.rglob("*.md")} | set(ADDED)
    unlisted = sorted(page for page in pages - listed if not re.match(r"decisions/\d", page))
    return [
        *(f"docs/{page} is missing from nav in zensical.toml" for page in unlisted),
        *(f"nav in zensical.toml has {page}, which is no page" for page in sorted(listed - pages)),
    ]


def build(root: Path) -> list[str]:
    """Build the site; return what is wrong with it."""
    config = _config(root)
    source = root / config["docs_dir"]
    shutil.rmtree(source, ignore_errors=True)
    shutil.copytree(root / "docs", source)
    for page, name in ADDED.items():
        text = (root / name).read_text(encoding="utf-8")
        (source / page).write_text(text.replace("](docs/", "]("), encoding="utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict"]
    if subprocess.run(command, cwd=root, check=False).returncode:
        return ["the site could not be built"]
    return remote_resources(root / config["site_dir"])


def remote_resources(site: Path) -> list[str]:
    """The scripts, styles, fonts and images that the site would load from other hosts."""
    return [
        f"{path.relative_to(site)} loads {tag or style}"
        for path in sorted([*site.rglob("*.html"), *site.rglob("*.css")])
        for tag, style in _REMOTE.findall(path.read_text(encoding="utf-8"))
    ]


def _config(root: Path) -> Any:
    return tomllib.loads((root / "zensical.toml").read_text(encoding="utf-8"))["project"]


def _listed(entry: Any) -> Iterator[str]:
    if isinstance(entry, str):
        yield entry
    else:
        for child in entry.values() if isinstance(entry, dict) else entry:
            yield from _listed(child)
