"""The guide's commands about stream apps work when a person types them, one after the other."""

from __future__ import annotations

import json
import re
import shutil
from typing import Any

import pytest

from flowlog.base.ports import free_port
from tests.docs.blocks import ROOT, blocks, commands
from tests.docs.terminal import Terminal
from tests.docs.terminal import terminal as terminal
from tests.e2e.waiting import DEADLINE_S, wait_until


def comparable(table: str) -> list[str]:
    """The lines without their times and partitions, which depend on the run and the cluster."""
    return re.sub(r"(?m)\d{4}-\d\d-\d\d [\d:]{8}|\d+$", "...", table).splitlines()


def wait_for_the_readmes_table(terminal: Terminal, scan: str) -> None:
    [block] = (one for one in blocks(ROOT / "README.md", "console") if one.heading == "A live app")
    shown = comparable(block.text.rpartition("-o table\n")[2])
    assert len(shown) == 3
    wait_until(lambda: comparable(terminal.run(f"{scan}; true")) == shown, what=scan)


@pytest.mark.thorough
def test_a_first_app_runs_and_moves_to_another_cluster(terminal: Terminal) -> None:
    terminal.save("shop.py", "../README")
    dev, produce, scan = commands("../README", "A live app")
    terminal.start(terminal.with_free_ports(dev), until="worker started")
    terminal.run(produce)
    wait_for_the_readmes_table(terminal, scan)

    port = free_port()
    terminal.start(f"flowlog dev --port {port}", until=f":{port}")
    # The others need a cluster with SASL, or an address that is not the loopback.
    worker, create, copy = (
        command.replace("kafka1:9092", f"127.0.0.1:{port}")
        .replace(",kafka2:9092", "")
        .replace("/var/lib/", "")
        for command in (commands("operating/workers")[0], *commands("operating/migrate")[:2])
    )
    terminal.run(create)
    terminal.run(copy)
    http = f"--http 127.0.0.1:{free_port()}"
    terminal.start(f"{worker} {http}", until="worker started")
    wait_for_the_readmes_table(terminal, f"{scan} {http}")


def test_the_readmes_view_ranks_the_customers() -> None:
    names: dict[str, Any] = {}
    for block in list(blocks(ROOT / "README.md", "python"))[:2]:
        exec(block.text, names)
    with names["app"].test() as t:
        for customer, amount in ("ada", 30), ("bob", 5), ("cy", 1), ("di", 6), ("ada", 12):
            t.send("orders", amount, key=customer)
        found = {row["customer"]: row["total"] for _, row in t.table(names["best"]).items()}
    assert found == {"ada": 42, "di": 6, "bob": 5}


@pytest.mark.slow
def test_a_table_without_backfill_counts_from_when_it_is_added(terminal: Terminal) -> None:
    shutil.copy(ROOT / "examples/hello.py", terminal.folder)
    produce, consume = "echo Ada | flowlog produce names", "flowlog consume greetings --from start"
    terminal.start(f"flowlog dev --port {terminal.port}", until=f":{terminal.port}")
    http = f"--http 127.0.0.1:{free_port()}"
    worker = terminal.start(f"flowlog worker hello.py {http}", until="worker started")
    terminal.run(produce)
    terminal.start(consume, until="hello Ada")
    terminal.press_ctrl_c(worker)

    with (terminal.folder / "hello.py").open("a") as program:
        program.write('names.by(lambda name: name, name="by-name").count(name="visits")')
    terminal.start(f"flowlog worker hello.py {http}", until="worker started")
    terminal.run(produce)
    get = f"flowlog state get visits Ada {http} -q -o json"
    wait_until(lambda: "found" in terminal.run(f"{get} && echo found; true").split()[-1:], what=get)
    assert json.loads(terminal.run(get))["value"] == 1


@pytest.mark.slow
def test_a_table_is_queried_rebuilt_and_reset(terminal: Terminal) -> None:
    terminal.save("shop.py", "guide/queries")
    terminal.start(f"flowlog dev --port {terminal.port}", until=f":{terminal.port}")
    get, scan, curl = commands("guide/queries")
    [worker] = [one for one in commands("operating/workers") if "--standbys" in one]
    http, new_http = (f"127.0.0.1:{free_port()}" for _ in range(2))
    old = terminal.start(f"{worker} --http {http}", until="tasks")
    terminal.run("""echo '{"customer": "ada", "total": 25}' | flowlog produce orders""")
    curl = curl.replace("localhost:6066", f"--noproxy '*' {http}")
    wait_until(lambda: '"value":25' in terminal.run(curl).replace(" ", ""), what="counted")
    assert "25" in terminal.run(f"{get} --http {http}")
    assert "ada" in terminal.run(f"{scan} --http {http}")

    plan, topology, describe, _, reset = commands("guide/changing-an-app")
    rebuild = commands("guide/rebuilding")[0]
    assert "run: flowlog worker shop.py" in terminal.run(plan)
    assert "spent" in terminal.run(topology)
    assert "spent" in terminal.run(describe)
    program = terminal.folder / "shop.py"
    program.write_text(program.read_text().replace('App("shop")', 'App("shop", version=2)'))
    planned = json.loads(terminal.run(f"{plan} -o json; test $? = 6"))
    assert planned["run"].startswith(rebuild)
    new = terminal.start(f"{rebuild} --yes --http {new_http}", until="version 2 of shop is live")
    assert old.wait(DEADLINE_S), "the old version exits with APP_REPLACED"
    assert "25" in terminal.run(f"{get} --http {new_http}")
    terminal.press_ctrl_c(new)
    assert "shop.v2" in terminal.run(f"{reset} --yes")
