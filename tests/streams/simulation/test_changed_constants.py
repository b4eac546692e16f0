"""An edit of a constant or a helper makes a table stale. What differs between processes does not."""

import sys
from types import ModuleType

import pytest
from msgspec.structs import replace

from flowlog.streams.control.commands.accept import accept_tables
from flowlog.streams.topology.identity.definition import changed_dependencies, define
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


def store_of(app):
    return define(app.topology(), {}).stores["spent"]


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        ("+ 100", "+ 101", ["VAT"]),
        ("19", "21", ["BASE"]),
        ('"a": 1', '"a": 2', ["RATES"]),
        ("n * VAT", "n + VAT", ["gross"]),
        ("factor=2", "factor=3", ["a default of gross"]),
        ("FEE = 3", "FEE = 0", ["FEE"]),
        ("TIP = 4", "TIP = 0", ["TIP"]),
        ("UNUSED = 5", "UNUSED = 6", []),
        ("BASE = 19", "# In percent.\nBASE: int = (19)", []),
    ],
)
def test_an_edit_is_found_by_its_name(edited, old, new, names):
    assert changed_dependencies(store_of(edited()), store_of(edited(old, new))) == names


def test_an_earlier_release_and_another_python_are_not_compared(edited):
    store = store_of(edited())
    for earlier in {}, dict.fromkeys(store.dependencies, "another Python:0"):
        assert not changed_dependencies(replace(store, dependencies=earlier), store)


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
