"""`flowlog dlq` with a real broker and real workers."""

import json
import sys
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.cli.test_app import Shop, holds
from tests.process import Process
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

CODE = """
import flowlog as fl

app = fl.App("{name}", partitions=2, on_error=fl.dlq())
orders = app.topic("{name}-orders", value=int)
counts = orders.count(name="counts")
broken = True


@app.table(orders, by=lambda order: "all")
def spent(total: int, order: int) -> int:
    if broken and order > 9:
        raise ValueError("too much: Zoë")
    return total + order
"""


@pytest.fixture
def shop(flowlog_broker, tmp_path):
    shop = Shop(flowlog_broker.bootstrap, tmp_path)
    Path(shop.file).write_text(CODE.replace("{name}", shop.name), encoding="utf-8")
    yield shop
    sys.modules.pop(Path(shop.file).stem, None)


def listed(ask, shop, *more):
    return json.loads(ask("dlq", "list", shop.name, "-o", "json", *more))


@pytest.mark.thorough
def test_letters_are_replayed_once_by_two_commands_and_across_restarts(shop, ask, run):
    with shop.worker() as module:
        for order in 1, 10, 200, 3000, 40000:
            shop.send("orders", order)
        wait_until(lambda: len(listed(ask, shop)) == 5 - 1, what="four letters")
        ids = {one["value"]: one["id"] for one in listed(ask, shop)}
        assert "failed again" in ask("dlq", "replay", shop.name, ids["10"], "-y")
        module.broken = False
        code, _, err = run("dlq", "replay", shop.name, "-b", shop.bootstrap)
        assert code != 0
        assert "4 letters to replay (4 of spent)" in err
        assert "CONFIRMATION_NEEDED" in err
        command = [sys.executable, "-m", "flowlog", "dlq", "replay", shop.name, ids["200"], "-y"]
        both = [Process([*command, "-b", shop.bootstrap]) for _ in range(2)]
        assert [one.wait() for one in both] == [0, 0]
        wait_until(holds(module.spent, "all", 201), what="replayed")
        assert "dropped" in ask("dlq", "drop", shop.name, ids["40000"], "-y")
    code, out, err = run("dlq", "replay", shop.file, "--step", "spent", "-y", "-b", shop.bootstrap)
    assert (code, out.count("waiting")) == (0, 2)
    assert "no worker is running" in err
    with shop.worker() as module:
        module.broken = False
        wait_until(lambda: not listed(ask, shop), what="no letters")
        shop.send("orders", 2)
        wait_until(holds(module.counts, "ada", 6), what="counted")
        wait_until(holds(module.spent, "all", 3213), what="each once")
    assert (
        sorted(one["state"] for one in listed(ask, shop, "--all")) == ["dropped"] + ["replayed"] * 4
    )


@pytest.mark.thorough
def test_a_refusal_is_an_error_and_a_reset_drops_what_it_reads_again(shop, ask, run):
    with shop.worker():
        shop.send("orders", 10)
        wait_until(lambda: bool(listed(ask, shop)), what="a letter")
        write_letter(shop, b"1", step="gone")
        code, _, err = run("dlq", "replay", shop.name, "--step", "gone", "-y", "-b", shop.bootstrap)
        assert code != 0
        assert "LETTER_NOT_REPLAYED" in err
        assert listed(ask, shop, "--step", "gone")[0]["state"] == "refused"
    ask("app", "reset", shop.file, "-y", "--state-dir", str(shop.state))
    assert listed(ask, shop, "--step", "spent") == []


def write_letter(shop, value, **fields):
    """With the headers that f987fd9 wrote."""
    fields = {
        "exception": "ValueError",
        "message": "no \x1b[31mZoë",
        "stacktrace": "Traceback (most recent call last):\n  here\n",
        "topic": f"{shop.name}-orders",
        "partition": "0",
        "offset": "7",
    } | fields
    headers = [("own", "é"), *((f"__streams.errors.{name}", text) for name, text in fields.items())]
    producer = Producer({"bootstrap.servers": shop.bootstrap})
    producer.produce(f"{shop.name}-dlq", value, key="007", headers=headers, partition=0)
    producer.flush()


def test_list_and_show_keep_text_as_text(shop, ask, run):
    assert "TOPIC_NOT_FOUND" in run("dlq", "list", shop.name, "-b", shop.bootstrap)[2]
    ask("topics", "create", f"{shop.name}-dlq")
    write_letter(shop, "=Zoë".encode(), step="one")
    write_letter(shop, b"\xff", step="two", timestamp="5")  # as b95a1ce7
    first, second = listed(ask, shop)
    assert (first["id"], first["step"], first["key"], first["value"]) == (
        "0-0",
        "one",
        "007",
        "=Zoë",
    )
    assert (first["origin"], second["value_base64"]) == (f"{shop.name}-orders-0@7", "/w==")
    shown = ask("dlq", "show", shop.name, "0-0")
    assert all(text in shown for text in ("own=é", "=Zoë", "\n  here\n"))
    assert "\x1b" not in shown + ask("dlq", "list", shop.name)
    assert "'=Zoë" in ask("dlq", "list", shop.name, "-o", "csv")
    for wrong in ["0-9"], ["--step", "three"]:
        code, _, err = run("dlq", "drop", shop.name, *wrong, "-y", "-b", shop.bootstrap)
        assert code != 0
        assert "LETTER_NOT_FOUND" in err


@pytest.mark.thorough
def test_a_request_behind_an_open_transaction_counts_as_waiting(shop, ask):
    ask("topics", "create", f"{shop.name}-dlq")
    ask("topics", "create", f"{shop.name}-dlq-replays")
    write_letter(shop, b"1", step="one")
    producer = Producer({"bootstrap.servers": shop.bootstrap, "transactional.id": shop.name})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(f"{shop.name}-dlq-replays", b"", partition=0)
    producer.flush()
    assert "waiting" in ask("dlq", "replay", shop.name, "-y")
    producer.abort_transaction()
    wait_until(lambda: listed(ask, shop)[0]["state"] == "waiting", what="visible")


SUMS = """
from dataclasses import dataclass

import flowlog as fl

app = fl.App("{name}", partitions=1, on_error=fl.dlq())
sums = app.aggregate("sums", state=int)
broken = True


@dataclass
class Add:
    amount: int


@dataclass
class Added:
    amount: int


@sums.command
def add(total: int, command: Add) -> Added:
    return Added(command.amount)


@sums.event
def added(total: int, event: Added) -> int:
    return total + event.amount


@app.stream(sums.events)
def forward(event: Added, ctx: fl.Ctx, state: fl.State[int]) -> None:
    if broken:
        raise ConnectionError
    if ctx.key == "a":
        ctx.execute(sums, "b", Add(event.amount))
"""


@pytest.mark.thorough
def test_a_reset_does_not_lose_the_command_of_a_process_manager_with_state(shop, ask, run):
    Path(shop.file).write_text(SUMS.replace("{name}", shop.name), encoding="utf-8")
    reset = "app", "reset", shop.name, "-y", "--state-dir", str(shop.state)
    with shop.worker() as module, module.app.connect(shop.bootstrap) as client:
        client.execute(module.sums, "a", module.Add(5))
        wait_until(lambda: bool(listed(ask, shop)), what="a letter")
    code, _, err = run(*reset, "-b", shop.bootstrap)
    assert [letter["state"] for letter in listed(ask, shop, "--all")] == ["open"]
    assert code != 0
    assert "COMMANDS_UNSENT" in err
    with shop.worker() as module, module.app.connect(shop.bootstrap) as client:
        module.broken = False
        ask("dlq", "replay", shop.name, "-y")
        client.caught_up()
        assert client.get(module.sums, "b") == 5
    ask(*reset)
