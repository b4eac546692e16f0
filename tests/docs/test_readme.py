"""The programs of the README and the home page work as they are written.

scripts/test-wheel runs them on the built wheel.
"""

import json
import re

import duckdb
import pytest

from tests.docs.blocks import DOCS, ROOT, blocks, commands
from tests.docs.terminal import INSTALLATION
from tests.docs.terminal import terminal as terminal
from tests.docs.walkthrough import Walkthrough, output_pattern
from tests.waiting import wait_until

README = ROOT / "README.md"


def comparable(table):
    """The lines without their times and partitions, which depend on the run and the cluster."""
    return re.sub(r"(?m)\d{4}-\d\d-\d\d [\d:]{8}|\d+$", "...", table).splitlines()


def shown_queries():
    [block] = (block for block in blocks(README, "console") if block.heading == "Query its state")
    return block.text


def wait_for_the_readmes_table(terminal, scan):
    shown = comparable(shown_queries().rpartition("-o table\n")[2])
    assert len(shown) == 3
    wait_until(lambda: comparable(terminal.run(f"{scan}; true")) == shown, what=scan)


def follow_the_live_app(terminal):
    """Leave the app running; return its process, and the command that shows its table."""
    terminal.save("shop.py", "../README")
    dev, produce = commands("../README", "A live app")
    _, scan = commands("../README", "Query its state")
    process = terminal.start(terminal.with_free_ports(dev), until="worker started")
    terminal.run(produce)
    wait_for_the_readmes_table(terminal, scan)
    return process, scan


def test_the_commands_come_from_the_installation_under_test(terminal):
    found = terminal.run("command -v flowlog python pytest").splitlines()
    assert found == [str(INSTALLATION / "bin" / name) for name in ("flowlog", "python", "pytest")]


@pytest.mark.thorough
def test_the_app_of_the_home_page_runs(terminal):
    terminal.unset("FLOWLOG_BOOTSTRAP")  # Then the run has a broker of its own.
    terminal.save("daily.py", "index")
    Walkthrough(terminal).follow(DOCS / "index.md", "A small app")
    days = duckdb.sql(f"select key, value from '{terminal.folder}/days/*.parquet'")
    assert days.fetchall() == [("north", 42)]


@pytest.mark.thorough
def test_the_live_app_answers_over_http_and_gets_its_view_when_it_is_saved(terminal):
    dev, _ = follow_the_live_app(terminal)
    curl, shown_answer, *_ = shown_queries().splitlines()
    answer = terminal.run(terminal.with_free_ports(curl.removeprefix("$ ")))
    assert output_pattern(shown_answer).match(answer + "\n"), answer
    _, view, _ = blocks(README, "python")
    with (terminal.folder / "shop.py").open("a") as program:
        program.write(f"\n\n{view.text}")
    terminal.run("python shop.py")  # If the view cannot be built, this says why.
    terminal.wait_for(dev, "best is new: recomputed")
    [scan] = re.findall(r"`(flowlog state scan .*?)`", view.introduction)
    rows = (json.loads(line)["value"] for line in terminal.run(scan).splitlines())
    assert {row["customer"]: row["total"] for row in rows} == {"ada": 42, "bob": 5}


@pytest.mark.thorough
def test_two_workers_give_the_same_table(terminal):
    terminal.save("shop.py", "../README")
    _, produce = commands("../README", "A live app")
    _, scan = commands("../README", "Query its state")
    broker, create, workers = commands("../README", "Add workers")
    terminal.start(terminal.with_free_ports(broker), until="ready")
    terminal.run(create)
    terminal.start(workers, until="worker started")
    terminal.run(produce)
    wait_for_the_readmes_table(terminal, scan)


@pytest.mark.thorough
def test_the_aggregate_runs_as_a_program_of_its_own(terminal):
    terminal.save("bank.py", "../README", block=2)
    terminal.run("python bank.py")


def test_the_view_ranks_the_customers():
    names = {}
    for block in list(blocks(README, "python"))[:2]:
        exec(block.text, names)
    with names["app"].test() as t:
        for customer, amount in ("ada", 30), ("bob", 5), ("cy", 1), ("di", 6), ("ada", 12):
            t.send("orders", amount, key=customer)
        found = {row["customer"]: row["total"] for _, row in t.table(names["best"]).items()}
    assert found == {"ada": 42, "di": 6, "bob": 5}
