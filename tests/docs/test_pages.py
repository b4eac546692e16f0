"""The reference is what the code gives, and the checks of scripts/docs find what they should."""

import os
import re
import shutil
import subprocess
import sys

import click
import pytest

from flowlog import error_catalogue
from tools.docs import cli_page, http_page, links, pages, site
from tools.docs.markdown import prose, table

ROOT = pages.ROOT


def commands():
    return {c.command_path: c.command for c in cli_page.walk()}


def test_no_page_is_stale():
    assert pages.stale(ROOT) == [], "run scripts/docs"


def test_a_changed_or_missing_page_is_stale(tmp_path):
    pages.write(tmp_path)
    (tmp_path / "docs/reference/cli.md").write_text("edited")
    (tmp_path / "docs/reference/http.md").unlink()
    assert pages.stale(tmp_path) == ["docs/reference/cli.md", "docs/reference/http.md"]


@pytest.mark.thorough
def test_the_pages_do_not_depend_on_the_environment(tmp_path):
    program = "from tools.docs import pages; print(pages.stale(pages.ROOT))"
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT), "PYTHONHASHSEED": "7", "HOME": str(tmp_path), "LC_ALL": "C",
        "COLUMNS": "40", "TZ": "Asia/Tokyo", "FLOWLOG_BOOTSTRAP": "127.0.0.1:1",
    }
    output = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, env=environment)
    assert output == b"[]\n"
    for text in pages.generated().values():
        assert str(ROOT) not in text
        assert " at 0x" not in text


def test_every_option_has_help():
    assert [
        f"{path} {option.opts[-1]}"
        for path, command in commands().items()
        for option in cli_page.own_options(command)
        if not option.help
    ] == []


def test_the_commands_and_flags_that_remedies_name_exist():
    known = commands()
    flags = {path: {o for one in c.params for o in one.opts} for path, c in known.items()}
    for entry in error_catalogue.entries().values():
        for text in re.findall(r"`([^`]+)`", f"{entry.cause} {entry.remedy}"):
            words = text.split()
            if words[0] == "flowlog":
                path = " ".join(words[:2])
                if isinstance(known[path], click.Group) and words[2:]:
                    path = " ".join(words[:3])
                assert {word for word in words if word[0] == "-"} <= flags[path], entry.code
            elif text.startswith("--") and text != "--help":
                assert any(words[0] in own for own in flags.values()), entry.code


def test_a_route_or_parameter_without_documentation_is_noticed():
    docstring = http_page.http_routes.__doc__
    shortened = docstring.replace("/v1/tasks", "").replace("prefix=", "")
    assert http_page.undocumented(shortened) == ["/v1/tasks", "prefix="]


def test_text_stays_text_in_markdown():
    assert prose("a_b *c* <d> __e\n `*<f>`") == r"a_b \*c\* &lt;d> \_\_e `*<f>`"
    assert table(["h"], [["a|b"]]).splitlines()[-1] == r"| a\|b |"


def test_links_to_missing_files_and_headings_are_found(tmp_path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/a.md").write_text("# Use `fl.App`\n## Twice\n## Twice\n```\n# Code\n```\n")
    (tmp_path / "README.md").write_text(
        "[a](docs/a.md#use-flapp) [b](docs/a.md#twice-1) [c](https://example.org) `[d](code.md)`\n"
        "[e](docs/a.md#code) ![f](f.svg)\n\n| h |\n|---|\n| [g](#gone) |\n"
    )
    assert links.broken(tmp_path) == [
        "README.md: no heading docs/a.md#code",
        "README.md: no file f.svg",
        "README.md: no heading #gone",
    ]


def test_the_navigation_must_list_exactly_the_pages(tmp_path):
    shutil.copytree(ROOT / "docs", tmp_path / "docs")
    shutil.copy(ROOT / "zensical.toml", tmp_path)
    (tmp_path / "docs/index.md").rename(tmp_path / "docs/new.md")
    assert site.navigation_problems(tmp_path) == [
        "docs/new.md is missing from nav in zensical.toml",
        "nav in zensical.toml has index.md, which is no page",
    ]


def test_resources_from_other_hosts_are_found_but_not_links(tmp_path):
    (tmp_path / "a.html").write_text(
        '<a href="https://example.org/a"><script src="b.js"><link href="//example.org/c.css">'
    )
    (tmp_path / "b.css").write_text("a{src:url(https://example.org/d.woff)}")
    assert site.remote_resources(tmp_path) == [
        "a.html loads //example.org/c.css",
        "b.css loads https://example.org/d.woff",
    ]
