"""Checks the links between Markdown files as GitHub follows them. Other sites are not asked."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt

from .markdown import anchor


@dataclass
class _Page:
    anchors: set[str] = field(default_factory=set)
    targets: list[str] = field(default_factory=list)


def broken(root: Path) -> list[str]:
    """A line for each link to a file or heading that does not exist."""
    root = root.resolve()
    pages = {path: _read(path) for path in sorted([*root.glob("*.md"), *root.glob("docs/**/*.md")])}
    return [
        f"{path.relative_to(root)}: {problem}"
        for path, page in pages.items()
        for problem in _problems(path, page, pages)
    ]


def _problems(path: Path, page: _Page, pages: dict[Path, _Page]) -> Iterator[str]:
    for target in page.targets:
        url = urlsplit(target)
        if url.scheme or url.netloc:
            continue
        file = (path.parent / unquote(url.path)).resolve() if url.path else path
        if not file.exists():
            yield f"no file {target}"
        elif url.fragment and file in pages and unquote(url.fragment) not in pages[file].anchors:
            yield f"no heading {target}"


def _read(path: Path) -> _Page:
    page, seen = _Page(), Counter[str]()
    tokens = MarkdownIt().enable("table").parse(path.read_text(encoding="utf-8"))
    for index, token in enumerate(tokens):
        children = token.children or []
        page.targets += [
            str(child.attrs.get("href") or child.attrs.get("src", ""))
            for child in children
            if child.type in ("link_open", "image")
        ]
        if index and tokens[index - 1].type == "heading_open":
            name = anchor("".join(c.content for c in children if c.type in ("text", "code_inline")))
            page.anchors.add(f"{name}-{seen[name]}" if seen[name] else name)
            seen[name] += 1
    return page
