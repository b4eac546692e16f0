"""An edit of a constant or a helper makes a table stale. What differs between processes does not."""

import sys
from types import ModuleType

import pytest
from msgspec.structs import replace

from flowlog.streams.control.commands.accept import accept_tables
from flowlog.streams.control.logs.app_logs import read_definitions, record_definition
from flowlog.streams.topology.identity.definition import define
from flowlog.streams.topology.identity.table_code import edited_names
from flowlog.streams.topology.identity.used_code.texts import WITHOUT_SOURCE, function_text
from tests.streams.simulation.test_changes import actions
from tests.streams.simulation.test_stale_tables import plan_of, shop, stale

SETTINGS = "FEE = 3\nTIP = 4\n"
CODE = """
import uuid
import shop_settings
from shop_settings import TIP

BASE = 19
VAT = BASE + 100
RATES = {"a": 1}
UNUSED = 5
WORKER = uuid.uuid4().hex
cache = {}
calls = 0

def gross(n, factor=2):
    return n * VAT * factor

def fold(total: int, n: int) -> int:
    global calls
    calls += 1
    cache[n] = WORKER
    return total + gross(n) + RATES["a"] + shop_settings.FEE + TIP
"""


@pytest.fixture
def edited(tmp_path, monkeypatch):
    """A function that loads the app, with one text replaced by another."""

    def load(old="", new="", version=1):
        for name, text in ("shop_settings", SETTINGS), ("shop_code", CODE):
            path = tmp_path / f"{name}.py"
            path.write_text(text.replace(old, new))
            module = ModuleType(name)
            module.__file__ = str(path)
            monkeypatch.setitem(sys.modules, name, module)
            exec(compile(path.read_text(), path, "exec"), vars(module))
        return shop(module.fold, version)

    return load


def code_of(app):
    return define(app.topology(), {}).stores["spent"].used_code


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        ("+ 100", "+ 101", ["VAT"]),
        ("19", "21", ["BASE"]),
        ('"a": 1', '"a": 2', ["RATES"]),
        ("n * VAT", "n + VAT", ["gross"]),
        ("factor=2", "factor=3", ["gross"]),
        ("FEE = 3", "FEE = 0", ["FEE"]),
        ("TIP = 4", "TIP = 0", ["TIP"]),
        ("UNUSED = 5", "UNUSED = 6", []),
        ("BASE = 19", "# In percent.\nBASE: int = (19)", []),
    ],
)
def test_an_edit_is_found_by_its_name(edited, old, new, names):
    assert edited_names(code_of(edited()), code_of(edited(old, new))) == names


def test_the_checksums_are_those_that_apps_have_stored(edited):
    """Others would make tables stale at an upgrade of flowlog or Python."""
    assert code_of(edited()) == {
        "": "ad850dfb",
        "BASE": "d8819d45",
        "FEE": "6dd28e9b",
        "RATES": "36cfcd53",
        "TIP": "f3b61b38",
        "VAT": "f4399f9",
        "WORKER": "45bb7736",
        "cache": "d4ad5242",
        "calls": "f4dbdf21",
        "gross": "788e230",
        "its grace=": "f4dbdf21",
        "its history=": "f4dbdf21",
        "its init=": "0",
        "its merge=": "0",
        "its ttl=": "f4dbdf21",
        "its within=": "f4dbdf21",
        "uuid": "d17f50a6",
    }


def test_lambdas_on_one_line_are_told_apart():
    zero, one, outer = lambda: 0, lambda: 1, lambda first: lambda second: first + second
    texts = {function_text(function) for function in (zero, one, outer, outer(1))}
    assert len(texts) == 4
    assert not any(WITHOUT_SOURCE in text for text in texts)


LAZY = """
class Lazy:
    @property
    def __class__(self):
        raise RuntimeError("not configured")

cache = Lazy()
"""
HOSTILE = """
class Rates(list):
    def __iter__(self):
        raise RuntimeError("no items")

cache = Rates()
"""


def test_a_lazy_object_is_not_set_up(edited, caplog):
    assert "VAT" in code_of(edited("cache = {}", LAZY))
    assert not caplog.messages


def test_an_object_that_cannot_be_searched_costs_a_warning_and_the_app_starts(edited, caplog):
    with edited("cache = {}", HOSTILE).test():
        assert "edits of the methods and constants of spent cannot be found" in caplog.text


def test_a_table_that_0_5_0_has_found_stale_stays_so_after_the_upgrade(edited):
    with edited().test() as t:
        t.send("in", 1, key="a")
        t.deploy(app := edited("19", "21"))
        admin = t._worker.admin
        known = read_definitions(admin, "shop")
        staleness = known[-1].stale["spent"]
        staleness = replace(staleness, computed_by=replace(staleness.computed_by, used_code={}))
        record_definition(admin, "shop", replace(known[-1], stale={"spent": staleness}), known)
        assert stale(t, app) == ["spent"]


def test_an_earlier_release_and_the_bytecode_of_another_python_are_not_compared(edited):
    code = code_of(edited())
    for earlier in {}, dict.fromkeys(code, "another Python:0"):
        assert not edited_names(earlier, code)


def test_too_many_checksums_are_joined_and_still_show_an_edit(edited, monkeypatch):
    whole = code_of(edited())
    monkeypatch.setattr("flowlog.streams.topology.identity.table_code.CHECKSUMS_BYTES_MAX", 0)
    joined = code_of(edited())
    assert len(joined) == 2
    assert not edited_names(whole, joined)
    assert edited_names(whole, code_of(edited("19", "21")))
    assert edited_names(joined, code_of(edited("19", "21")))


def test_a_file_that_was_replaced_after_its_import_does_not_stand_for_its_code(edited, tmp_path):
    app = edited()
    (tmp_path / "shop_code.py").write_text(CODE.replace("n * VAT", "n + VAT"))
    assert code_of(app)["gross"] != code_of(edited("n * VAT", "n + VAT"))["gross"]


@pytest.mark.parametrize("remedy", ["accept", "rebuild"])
def test_a_table_is_stale_after_a_constant_has_changed(edited, remedy, caplog):
    with edited().test() as t:
        t.send("in", 1, key="a")
        t.deploy(edited())
        assert not caplog.messages
        app = edited("19", "21")
        assert actions(plan_of(t, app)) == {"spent": "recompute", "seen": "keep"}
        t.deploy(app)
        assert "spent depends on BASE, which has changed" in caplog.text
        t.send("in", 1, key="a")
        t.restart()
        assert stale(t, app) == ["spent"]
        if remedy == "accept":
            accept_tables(t._worker.admin, "shop", ["spent"])
        else:
            app = edited("19", "21", version=2)
            t.deploy(app, tables=["spent"])
        assert not plan_of(t, app).findings


def test_an_edit_that_is_undone_before_the_next_record_leaves_nothing_stale(edited):
    with edited().test() as t:
        t.send("in", 1, key="a")
        t.deploy(edited("19", "21"))
        t.deploy(edited())
        assert not plan_of(t, edited()).findings
