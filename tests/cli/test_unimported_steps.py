"""A command that is given the module which creates the app says which steps the app lacks."""

import json
import re
import sys
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import pytest

from tests.process import Process

CORE = """
import flowlog as fl
app = fl.App("NAME")
orders = app.topic("NAME-orders", value=int)
"""
OWN_STEP = """
@app.table(orders)
def counts(count: int, order: int) -> int:
    return count + 1
"""
STEPS = """
from shop.core import app, orders
@app.stream(orders)
def send_mail(order: int) -> None: ...
"""
MAIN = "from shop import steps\nfrom shop.core import app\n"
WARNING = "shop/steps.py is not imported, so the app runs WITHOUT its steps"


@pytest.fixture
def write(tmp_path, monkeypatch):
    """A function that writes modules of the package `shop`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [entry for entry in sys.path if entry])
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    name = f"shop{uuid4().hex[:8]}"

    def write(**modules):
        Path("shop").mkdir(exist_ok=True)
        for module, text in {"__init__": "", **modules}.items():
            Path("shop", f"{module}.py").write_text(text.replace("NAME", name))

    return write


@pytest.fixture
def flowlog(run):
    """A function that runs a command as a new process would, and gives its exit code and all text."""

    def flowlog(*arguments):
        path = list(sys.path)
        try:
            code, out, err = run(*arguments)
        finally:
            sys.path[:] = path
            for name in list(sys.modules):
                if name.partition(".")[0] in ("shop", "core", "main", "steps"):
                    del sys.modules[name]
        return code, out + err

    return flowlog


@pytest.mark.parametrize("app", ["shop/core.py", "shop.core:app"])
@pytest.mark.parametrize(
    "steps",
    [
        STEPS,
        "from .core import *\norders.map(abs).to('out')",
        "from . import core\ncore.orders.count(name='n')",
        "import shop.core as core\nmore = core.app.topic('more', value=int)\nmore.to('out')",
        "from core import app as shop\nfor name in 'ab':\n  shop.topic(name, value=int).to('out')",
    ],
)
def test_an_app_without_steps_gets_a_warning_whose_hint_works(write, flowlog, app, steps):
    if "from core" in steps and ":" in app:
        steps = steps.replace("from core", "from .core")
    write(core=CORE, steps=steps)
    code, text = flowlog("topology", app)
    assert code == 0
    assert WARNING in text
    write(core=CORE + re.search("add `(.*)` at the end of shop/core.py", text)[1])
    code, text = flowlog("topology", app)
    assert code == 0
    assert "WITHOUT" not in text


def test_the_module_that_imports_the_steps_is_the_cure(write, flowlog):
    write(core=CORE + OWN_STEP, steps=STEPS, main=MAIN)
    _, text = flowlog("topology", "shop/core.py")
    assert f"{WARNING}: send-mail. Hint: name shop/main.py in place of shop/core.py" in text
    _, text = flowlog("topology", "shop/main.py")
    assert "send-mail" in text
    assert "WITHOUT" not in text


def test_steps_are_found_through_a_module_that_passes_the_app_on(write, flowlog):
    write(core=CORE, zoo="from .core import app, orders", steps=STEPS.replace(".core", ".zoo"))
    assert WARNING in flowlog("topology", "shop/core.py")[1]


def test_no_module_is_imported_to_find_out(write, flowlog):
    write(core=CORE, steps=f"open('imported', 'w')\n{STEPS}", broken="def (")
    assert WARNING in flowlog("topology", "shop/core.py")[1]
    assert not Path("imported").exists()


def test_scripts_tests_and_other_apps_raise_no_alarm(write, flowlog):
    query = "from shop.core import app, orders\nclient = app.connect()\nclient.table(name='n')\n"
    other = CORE + OWN_STEP
    write(core=CORE, test_core=STEPS, report=query + "app.table(orders).get('a')", other=other)
    assert "WITHOUT" not in flowlog("topology", "shop/core.py")[1]


def test_a_leftover_raises_no_alarm_where_nothing_is_kept(write, flowlog):
    write(core=CORE + OWN_STEP, steps=STEPS)
    assert "WITHOUT" not in flowlog("topology", "shop/core.py")[1]


@contextmanager
def running(app, broker):
    """A worker; it gives the log of the start."""
    words = [sys.executable, "-m", "flowlog", "worker", app, "-b", broker.bootstrap]
    with Process([*words, "--http", "127.0.0.1:0"], Path(f"{uuid4().hex}.log")) as worker:
        worker.wait_until(lambda: "1 task" in worker.log, "the start", 60)
        yield worker.log
        worker.stop(60)


@pytest.mark.thorough
def test_the_strict_plan_of_a_first_start_fails(write, flowlog, flowlog_broker):
    write(core=CORE + OWN_STEP, steps=STEPS)
    plan = "app", "plan", "shop/core.py", "-b", flowlog_broker.bootstrap
    code, text = flowlog(*plan, "--strict", "-o", "json")
    assert code == 6
    assert json.loads(text)["can_start"]
    assert json.loads(text)["hint"].startswith("add `import shop.steps`")
    assert flowlog(*plan)[0] == 0


@pytest.mark.thorough
def test_steps_that_have_run_are_missed_until_one_start_without_them(
    write, flowlog, flowlog_broker
):
    cluster = "-b", flowlog_broker.bootstrap
    plan = "app", "plan", "shop/main.py", "--strict", *cluster
    counting = "from shop.core import app, orders" + OWN_STEP
    write(core=CORE, counting=counting, steps=STEPS, main=MAIN + "from . import counting")
    with running("shop/main.py", flowlog_broker) as log:
        assert "WITHOUT" not in log
    assert flowlog(*plan)[0] == 0

    code, text = flowlog("app", "plan", "shop/core.py", "--strict", *cluster)
    assert code == 6
    assert "name shop/main.py in place of shop/core.py" in text

    write(main="from shop.core import app\nfrom . import counting")
    code, text = flowlog(*plan)
    assert (code, WARNING in text) == (6, True)
    assert WARNING in flowlog("app", "reset", "shop/main.py", "--dry-run", *cluster)[1]
    core = Path("shop/core.py").read_text()
    write(core=core.replace('")\norders', '", version=2)\norders'))
    assert WARNING in flowlog(*plan)[1]
    write(core=core, whole=MAIN + "from . import counting")
    with running("shop/whole.py", flowlog_broker):
        write(core=core.replace('")\norders', '", version=2)\norders'))
        assert WARNING in flowlog("app", "rebuild", "shop/main.py", "--dry-run", *cluster)[1]
    write(core=core)
    with running("shop/main.py", flowlog_broker) as log:
        assert WARNING in log
    assert flowlog(*plan)[0] == 0


@pytest.mark.thorough
def test_a_worker_does_not_advise_deleting_the_state_of_such_steps(write, flowlog_broker):
    write(core=CORE, steps="from shop.core import app, orders" + OWN_STEP, main=MAIN)
    with running("shop/main.py", flowlog_broker):
        pass
    write(core=CORE + 'orders.to("copies")')
    with running("shop/core.py", flowlog_broker) as log:
        assert WARNING in log
        assert "topics delete" not in log


@pytest.mark.thorough
def test_a_run_warns_too(write, flowlog):
    write(core=CORE + OWN_STEP, steps=STEPS, main=MAIN)
    assert WARNING in flowlog("run", "shop/core.py")[1]
