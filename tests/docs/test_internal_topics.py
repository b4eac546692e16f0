"""The page on internal topics has every kind of topic that the code names for an app."""

import inspect
import re

import flowlog as fl
from flowlog.streams.topology.graph import names
from tests.docs.blocks import DOCS, ROOT

# An f-string that begins with the app's name, and ends in fixed text: f"{app}-{name}-sink".
SPELLED_OUT = re.compile(
    r'f"\{(?:(?:\w+\.)*_?app(?:\.name)?|name_and_version\(app\)\.name)\}((?:[-.]\{[\w.]+\})*[-.][a-z-]*[a-z])"'
)
NO_TOPICS = {"shop-upgrade", "shop.copy", "shop.json", "shop.withdrawn"}
"""Two transactional ids, and two files of `flowlog dev`."""


def pattern(name):
    """`shop-STORE-changelog` and `shop-{store}-changelog` are both `shop-*-changelog`."""
    return re.sub(r"[A-Z]+|\{[\w.]+\}", "*", name)


def names_in_the_code():
    yield names.LOADED_TYPES_TOPIC
    yield names.repartition_topic("shop", f"NAME-NAME{names.OUTBOX_SUFFIX}")
    for name, function in vars(names).items():
        if name.endswith("_topic") and not name.startswith("is_"):
            _app, *others = inspect.signature(function).parameters
            parts = ["NAME" + names.CRON_SUFFIX if one == "clock" else "NAME" for one in others]
            yield function("shop", *parts)
    for path in (ROOT / "flowlog/streams").rglob("*.py"):
        yield from (f"shop{ending}" for ending in SPELLED_OUT.findall(path.read_text()))
    app = fl.App("shop")
    app.aggregate("NAME", state=int, erasable=True)
    yield from app._topics


def test_the_page_and_the_code_have_the_same_kinds_of_topic():
    page = (DOCS / "operating/internal-topics.md").read_text()
    in_code = set(map(pattern, names_in_the_code())) - NO_TOPICS
    assert in_code - set(map(pattern, re.findall(r"`([\w.-]+)`", page))) == set()
    first_cells = " ".join(re.findall(r"^\| (`.*?) \|", page, re.MULTILINE))
    assert set(map(pattern, re.findall(r"`(.*?)`", first_cells))) - in_code == set()
