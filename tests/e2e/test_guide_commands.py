"""The guide's commands about stream apps work when a person types them, one after the other."""

from __future__ import annotations

import json
import shutil

import pytest

from flowlog.base.ports import free_port
from tests.docs.blocks import ROOT, commands
from tests.docs.terminal import Terminal
from tests.docs.terminal import terminal as terminal
from tests.docs.test_readme import follow_the_live_app, wait_for_the_readmes_table
from tests.e2e.waiting import DEADLINE_S
from tests.waiting import wait_until


@pytest.mark.thorough
def test_a_first_app_runs_and_moves_to_another_cluster(terminal: Terminal) -> None:
    _, scan = follow_the_live_app(terminal)

    port = free_port()
    terminal.start(f"flowlog dev --port {port}", until=f":{port}")
    # The others need a cluster with SASL, or an address that is not the loopback.
    worker, create, copy = (
        command.replace("kafka1:9092", f"127.0.0.1:{port}")
        .replace(",kafka2:9092", "")
        .replace("/var/lib/", "")
        for command in (*commands("operating/apache-kafka"), *commands("operating/migrate")[:2])
    )
    terminal.run(create)
    terminal.run(copy)
    http = f"--http 127.0.0.1:{free_port()}"
    terminal.start(f"{worker} {http}", until="worker started")
    wait_for_the_readmes_table(terminal, f"{scan} {http}")


@pytest.mark.thorough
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


@pytest.mark.thorough
def test_a_table_is_queried_rebuilt_and_reset(terminal: Terminal) -> None:
    terminal.save("shop.py", "guide/queries")
    terminal.start(f"flowlog dev --port {terminal.port}", until=f":{terminal.port}")
    get, scan, curl, lookup = commands("guide/queries")
    [worker] = commands("operating/worker-state")
    http, new_http = (f"127.0.0.1:{free_port()}" for _ in range(2))
    old = terminal.start(f"{worker} --http {http}", until="tasks")
    terminal.run("""echo '{"customer": "ada", "total": 25}' | flowlog produce orders""")
    curl = curl.replace("localhost:6066", f"--noproxy '*' {http}")
    wait_until(lambda: '"value":25' in terminal.run(curl).replace(" ", ""), what="counted")
    lookup = lookup.replace("localhost:6066", f"--silent --noproxy '*' {http}")
    ada, bob = json.loads(terminal.run(lookup))["entries"]
    assert (ada["value"], bob) == (25, None)
    assert "25" in terminal.run(f"{get} --http {http}")
    assert "ada" in terminal.run(f"{scan} --http {http}")

    plan, topology, describe = commands("guide/plan")
    [reset] = commands("guide/resetting")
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
