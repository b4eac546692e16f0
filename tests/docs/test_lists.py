"""Pages that list extras, examples, threads or public names list those that exist."""

import re
import tomllib

import flowlog
from tests.docs.blocks import DOCS, ROOT


def first_column(page):
    return set(re.findall(r"^\| `([^`]+?)/?` \|", (DOCS / page).read_text(), re.MULTILINE))


def test_every_extra_is_explained():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"].keys() - {"examples", "test", "dev", "docs"}
    assert first_column("install.md") == extras


def test_every_example_is_in_the_index():
    folder = ROOT / "examples"
    examples = {path.relative_to(folder).parts[0] for path in folder.rglob("*.py")}
    assert first_column("examples.md") == examples


def test_the_page_on_threads_names_existing_modules_and_threads():
    page = (DOCS / "worker-threads.md").read_text()
    for module in re.findall(r"`([\w/]+\.py)`", page):
        assert (ROOT / module).exists() or (ROOT / "flowlog/streams" / module).exists(), module
    source = "".join(path.read_text() for path in (ROOT / "flowlog").rglob("*.py"))
    names = re.findall(r"`(flowlog-[a-z-]+)`", page)
    assert [name for name in names if f'"{name}"' not in source] == []


def test_the_public_names_are_those_of_the_reference():
    page = (DOCS / "reference/python.md").read_text()
    documented = set(re.findall(r"^### (?:class )?fl\.(\w+)", page, re.MULTILINE))
    assert sorted(flowlog.__all__) == sorted(documented)
    assert [name for name in flowlog.__all__ if not hasattr(flowlog, name)] == []
