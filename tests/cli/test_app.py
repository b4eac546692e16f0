"""`flowlog app` with real workers: what an app has, and computing everything anew."""

from __future__ import annotations

import json
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Protocol
from unittest.mock import Mock
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from flowlog.base.clock import SystemClock
from flowlog.cli.common.loading import load_app
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

Run = Callable[..., tuple[int, str, str]]
Ask = Callable[..., str]

CODE = """
import flowlog as fl

app = fl.App("{name}", partitions=2)
prices = app.table("{name}-prices", value=int)
orders = app.topic("{name}-orders", value=int)


@app.join(orders, prices)
def cost(order: int, price: int) -> int:
    return order * price


@app.table(cost)
def spent(total: int, cost: int) -> int:
    return total + cost


"""
SIZES = 'sizes = orders.group_by(lambda order: str(order), name="by-size").count(name="sizes")\n'


class Broker(Protocol):
    @property
    def bootstrap(self) -> str: ...


class Shop:
    """An app in a file, and its workers."""

    def __init__(self, bootstrap: str, folder: Path, name: str = "") -> None:
        self.name = name or f"shop-{uuid4().hex[:8]}"
        self.file = str(folder / f"{self.name.replace('-', '_')}.py")
        self.state = folder / "state"
        self.bootstrap = bootstrap
        # Not long ago: a broker's retention would take older records away.
        self.time_ms = SystemClock().now_ms() - 3_600_000
        self.errors: list[BaseException] = []
        self.change("", "")

    def change(self, old: str, new: str) -> None:
        """Deploy another version."""
        code = (CODE + SIZES).replace(old, new) if old else CODE + SIZES
        assert not old or old in CODE + SIZES
        Path(self.file).write_text(code.replace("{name}", self.name))

    def send(self, topic: str, value: int, *, key: str = "ada") -> None:
        """One record a second."""
        producer = Producer({"bootstrap.servers": self.bootstrap, "partitioner": "murmur2_random"})
        self.time_ms += 1000
        producer.produce(f"{self.name}-{topic}", str(value), key=key, timestamp=self.time_ms)
        producer.flush()

    @contextmanager
    def worker(self) -> Iterator[Any]:
        """Its module, whose tables answer while the worker runs."""
        app = load_app(self.file)
        worker = Worker(app, bootstrap=self.bootstrap, state_dir=self.state, http="127.0.0.1:0")
        stop, self.errors = threading.Event(), []

        def work() -> None:
            try:
                worker.run(stop)
            except BaseException as error:
                self.errors.append(error)

        def is_ready() -> bool:
            if self.errors:
                raise self.errors[0]
            return worker.own_address != "" and worker.unready_reason() is None

        thread = threading.Thread(target=work)
        thread.start()
        try:
            wait_until(is_ready, what="ready")
            yield sys.modules[Path(self.file).stem]
        except TimeoutError:
            if not self.errors:
                raise
        finally:
            stop.set()
            thread.join()
        if self.errors:
            raise self.errors[0]

    def run_until_it_stops(self, change: Callable[[], object] = lambda: None) -> None:
        """Have a worker run, and something happen; raises what it stops with."""
        with self.worker():
            change()
            wait_until(lambda: bool(self.errors), what="stopped")


@pytest.fixture
def shop(flowlog_broker: Broker, tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(flowlog_broker.bootstrap, tmp_path)
    yield shop
    sys.modules.pop(Path(shop.file).stem, None)


def holds(table: Any, key: str, value: Any) -> Callable[[], bool]:
    return lambda: table.local.get(key) == value


@pytest.fixture
def ran(shop: Shop) -> Shop:
    """An app that has counted two orders. After a reset, the prices are read before any order."""
    with shop.worker() as module:
        for price, order, total in ((10, 1, 10), (100, 2, 210)):
            shop.send("prices", price)
            wait_until(holds(module.prices, "ada", price), what="the price")
            shop.send("orders", order)
            wait_until(holds(module.spent, "ada", total), what="folded")
        wait_until(holds(module.sizes, "2", 1), what="counted")
    return shop


def test_a_changed_fold_gives_the_right_numbers_after_a_reset(ran: Shop, ask: Ask) -> None:
    ran.change("total + cost", "total + 2 * cost")
    ask("app", "reset", ran.file, "--state-dir", str(ran.state), "--yes")
    assert list(ran.state.iterdir()) == []
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 600), what="folded anew")
        ran.send("orders", 2)
        wait_until(holds(module.spent, "ada", 1000), what="folded on")
        wait_until(holds(module.sizes, "2", 2), what="counted once")
        assert module.sizes.local.get("1") == 1


@pytest.mark.thorough
def test_the_plan_and_doctor_name_a_stale_table_until_it_is_accepted(
    ran: Shop, run: Run, ask: Ask
) -> None:
    ran.change("total + cost", "total + 2 * cost")
    with ran.worker() as module:
        ran.send("orders", 1)
        wait_until(holds(module.spent, "ada", 410), what="folded by the new code")
    assert "spent is stale" in ask("app", "plan", ran.file)
    assert run("-b", ran.bootstrap, "app", "plan", ran.file, "--strict")[0] == 6
    for app in ran.file, ran.name:
        assert "spent is stale" in run("-b", ran.bootstrap, "doctor", app)[1]
    ask("app", "accept", ran.name, "spent")
    assert "stale" not in ask("app", "plan", ran.file, "--strict")


def test_a_reset_says_where_it_begins_and_how_many_records_go(
    ran: Shop, run: Run, flowlog_broker: Broker
) -> None:
    arguments = ("app", "reset", ran.file, "--to", "end", "--dry-run")
    err = run("-b", flowlog_broker.bootstrap, *arguments)[2]
    assert re.search(r"to the end deletes up to [1-9].* own topics, and skips up to [1-9]", err)


def test_a_reset_names_the_topics_that_keep_old_rows(ran: Shop, run: Run) -> None:
    ran.change("    return total + cost\n", '    return total + cost\n\n\nspent.to("spending")\n')
    err = run("-b", ran.bootstrap, "app", "reset", ran.file, "--dry-run")[2]
    assert "must match its table. Tables write to spending" in err


def test_an_app_without_offsets_is_reset_by_name_and_gives_up_its_state(
    ran: Shop, ask: Ask
) -> None:
    ask("groups", "delete", ran.name, "--yes")
    problems = json.loads(ask("app", "describe", ran.file, "-o", "json"))["problems"]
    assert [row["code"] for row in problems] == 3 * ["OFFSETS_MOVED"]
    plan = json.loads(ask("app", "reset", ran.name, "--yes", "-o", "json"))
    deleted = {row["name"] for row in plan if row["action"] == "delete"}
    assert deleted == {
        f"{ran.name}-{topic}"
        for topic in (
            "spent-changelog",
            "sizes-changelog",
            "by-size-repartition",
            "flowlog-definition-changelog",
            f"{ran.name}-prices-changelog",
        )
    }
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 300), what="folded anew")
        wait_until(holds(module.sizes, "2", 1), what="counted once")


def test_a_reset_deletes_the_topics_of_steps_that_are_gone(ran: Shop, ask: Ask) -> None:
    """Their records would count again if the steps came back."""
    ran.change(SIZES, "")
    plan = json.loads(ask("app", "reset", ran.file, "--dry-run", "-o", "json"))
    assert f"{ran.name}-by-size-repartition" in {r["name"] for r in plan if r["action"] == "delete"}


def test_a_reset_to_a_time_leaves_out_what_was_before(ran: Shop, ask: Ask) -> None:
    ask("app", "reset", ran.file, "--to", f"@{ran.time_ms + 1}", "--yes")
    with ran.worker() as module:
        ran.send("orders", 3)
        wait_until(holds(module.spent, "ada", 300), what="at the last price")


OWN_TOPIC = """
events = app.topic("{name}-events", value=int)
totals = app.table(events, name="totals", agg=fl.agg(total=fl.sum(lambda event: event)))


@app.stream(orders)
def publish(order: int, ctx: fl.Ctx) -> None:
    ctx.send(events, order, key="ada")
"""


@pytest.mark.parametrize(("choice", "total"), [("skip", 11), ("reread", 12)])
def test_a_reset_asks_what_to_do_with_a_topic_that_the_app_writes_and_reads(
    shop: Shop, run: Run, ask: Ask, choice: str, total: int
) -> None:
    shop.change(SIZES, OWN_TOPIC)
    with shop.worker() as module:
        shop.send("orders", 1)
        wait_until(holds(module.totals, "ada", {"total": 1}), what="summed")
    assert "OWN_TOPIC_REREAD" in run("-b", shop.bootstrap, "app", "reset", shop.name, "--yes")[2]
    ask("app", "reset", shop.name, "--yes", "--own-topics", choice)
    with shop.worker() as module:
        shop.send("orders", 10)
        wait_until(holds(module.totals, "ada", {"total": total}), what="summed again")


@pytest.mark.parametrize("failing", ["delete_topic", "set_offsets"])
def test_no_worker_starts_after_an_interrupted_reset_and_a_second_one_ends_it(
    shop: Shop, run: Run, ask: Ask, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    shop.change(SIZES, OWN_TOPIC)
    with shop.worker() as module:
        shop.send("orders", 1)
        wait_until(holds(module.totals, "ada", {"total": 1}), what="summed")
    command = "-b", shop.bootstrap, "app", "reset", shop.name, "--yes"
    with monkeypatch.context() as patch:
        patch.setattr(KafkaAdmin, failing, Mock(side_effect=ClientError("no", code="TIMED_OUT")))
        assert "run the reset again" in run(*command, "--own-topics", "skip")[2]
    with pytest.raises(FlowlogError) as caught:
        shop.run_until_it_stops()
    assert caught.value.code == "RESET_UNFINISHED"
    assert "RESET_UNFINISHED" in ask("app", "describe", shop.name)
    assert "OWN_TOPIC_REREAD" in run(*command)[2]
    ask(*command[2:], "--own-topics", "skip")
    with shop.worker() as module:
        shop.send("orders", 10)
        wait_until(holds(module.totals, "ada", {"total": 11}), what="summed again")


def test_a_new_version_does_not_take_over_from_a_half_reset_one(
    ran: Shop, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        KafkaAdmin, "delete_topic", Mock(side_effect=ClientError("no", code="TIMED_OUT"))
    )
    assert run("-b", ran.bootstrap, "app", "reset", ran.name, "--yes")[0] != 0
    ran.change("partitions=2", "partitions=2, version=2")
    with pytest.raises(FlowlogError) as caught:
        ran.run_until_it_stops()
    assert caught.value.code == "RESET_UNFINISHED"


def test_a_worker_that_starts_at_the_prompt_stops_the_reset_and_is_not_locked_out(
    ran: Shop, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as stack:
        monkeypatch.setattr(
            "flowlog.cli.apps.planned.confirm", lambda *_: stack.enter_context(ran.worker())
        )
        assert "APP_RUNS" in run("-b", ran.bootstrap, "app", "reset", ran.name)[2]
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 210), what="as before")


def test_input_that_was_deleted_before_it_was_read_stops_the_app_until_it_is_accepted(
    ran: Shop, ask: Ask
) -> None:
    def problems() -> Any:
        return json.loads(ask("app", "describe", ran.file, "-o", "json"))["problems"]

    ran.send("orders", 5)
    ask("topics", "trim", f"{ran.name}-orders", "--before", "end", "--execute")
    [problem] = problems()
    assert problem["code"] == "INPUT_MISSING"
    assert f"offsets 2 to 2 of {ran.name}-orders" in problem["message"]
    ask(*problem["try"].split()[1:])
    with ran.worker():
        assert problems() == []


def test_describe_shows_what_the_app_has(ran: Shop, ask: Ask, run: Run) -> None:
    def describe() -> Any:
        return json.loads(ask("app", "describe", ran.file, "-o", "json"))

    with ran.worker():
        wait_until(lambda: describe()["lag"] == 0, what="read to the end")
        document = describe()
        code, _out, err = run("-b", ran.bootstrap, "app", "reset", ran.name, "--yes")
        assert code == 1
        assert err.startswith(f"error[APP_RUNS]: 1 worker of {ran.name} is running (127.0.0.1:")
    [worker] = document["workers"]
    assert worker["http"].startswith("127.0.0.1:")
    assert {row["topic"] for row in document["inputs"]} == {
        f"{ran.name}-{topic}" for topic in ("prices", "orders", "by-size-repartition")
    }
    assert {row["table"] for row in document["tables"]} == {f"{ran.name}-prices", "spent", "sizes"}
    assert all(row["is_used"] for row in document["topics"])
    assert document["problems"] == []


def test_without_a_confirmation_only_the_plan_is_shown(ran: Shop, run: Run, ask: Ask) -> None:
    code, out, err = run("-b", ran.bootstrap, "app", "reset", ran.file)
    assert code == 1
    assert f"{ran.name}-spent-changelog" in out
    assert err.splitlines()[-2].startswith("error[CONFIRMATION_NEEDED]")
    assert len(json.loads(ask("app", "describe", ran.name, "-o", "json"))["topics"]) == 5


def test_what_no_longer_fits_is_shown_with_the_command_that_resolves_it(
    ran: Shop, ask: Ask
) -> None:
    ask("topics", "partitions", f"{ran.name}-orders", "4")
    ran.change(SIZES, "")
    document = json.loads(ask("app", "describe", ran.file, "-o", "json"))
    unused = {row["topic"] for row in document["topics"] if not row["is_used"]}
    assert unused == {f"{ran.name}-sizes-changelog", f"{ran.name}-by-size-repartition"}
    [problem] = document["problems"]
    assert problem["code"] == "PARTITIONS_CHANGED"
    assert "flowlog app repartition" in problem["try"]


def test_a_starting_worker_names_unused_topics(ran: Shop, caplog: pytest.LogCaptureFixture) -> None:
    ran.change(SIZES, "")
    with ran.worker():
        [warning] = [line for line in caplog.messages if "flowlog topics delete" in line]
    assert f"{ran.name}-sizes-changelog" in warning


def test_an_unknown_app_is_an_error(flowlog_broker: Broker, run: Run) -> None:
    code, _out, err = run("app", "reset", "shop", "--to", "end")
    assert (code, err.splitlines()[1]) == (2, "hint: give APP as module:attr or file.py")
    for command in (["describe"], ["reset", "--yes"]):
        code, _out, err = run("-b", flowlog_broker.bootstrap, "app", *command, "no-such-app")
        assert code == 2
        assert err.startswith("error[APP_NOT_FOUND]: no app 'no-such-app' has run")


def test_state_of_another_type_names_the_command_that_resolves_it(ran: Shop, run: Run) -> None:
    ran.change("(total: int, cost: int) -> int:", "(total: list[int], cost: int) -> list[int]:")
    with pytest.raises(
        FlowlogError, match="table spent: its type changed from int to list"
    ) as caught:
        ran.run_until_it_stops()
    assert caught.value.code == "STATE_TYPE_CHANGED"
    code, out, _ = run("-b", ran.bootstrap, "app", "plan", ran.file)
    assert code == 6
    assert "hint: convert the stored rows with @spent.migrate" in out
    assert f"run: {caught.value.try_command.replace('APP', ran.file)} -b " in out


def test_a_table_does_not_go_on_with_other_windows(ran: Shop, ask: Ask) -> None:
    minutes = '.count(name="sizes", window=fl.tumbling("1m"))'
    ran.change('.count(name="sizes")', minutes)
    with pytest.raises(
        FlowlogError, match=r"windows changed from none to tumbling\(1m\)"
    ) as caught:
        ran.run_until_it_stops()
    assert caught.value.code == "STATE_TYPE_CHANGED"
    assert caught.value.try_command == "flowlog app rebuild APP --table sizes"
    ask("app", "reset", ran.file, "--yes")
    with ran.worker():
        pass
    ran.change('.count(name="sizes")', minutes.replace("1m", "5m"))
    with pytest.raises(FlowlogError, match=r"from tumbling\(1m\) to tumbling\(5m\)"):
        ran.run_until_it_stops()


def test_a_new_version_is_built_before_it_works_and_beside_the_old_one(
    ran: Shop, run: Run, ask: Ask
) -> None:
    ran.change("partitions=2", "partitions=2, version=2")
    with pytest.raises(FlowlogError, match="version 2 has no tables yet") as caught:
        ran.run_until_it_stops()
    assert caught.value.try_command == "flowlog app rebuild APP"
    code, _out, err = run("-b", ran.bootstrap, "app", "rebuild", ran.file, "--yes")
    assert (code, err.splitlines()[0]) == (
        1,
        f"error[APP_NOT_RUNNING]: no worker of version 1 of {ran.name} is running",
    )
    assert "hint: start one" in err
    assert "try:" not in err
    code, _out, err = run("-b", ran.bootstrap, "app", "reset", ran.file, "--yes")
    assert (code, err.partition(":")[0]) == (1, "error[VERSION_NOT_LIVE]")
    ask("app", "reset", ran.name, "--yes")
    ask("app", "reset", ran.file, "--yes")
    assert json.loads(ask("app", "describe", ran.file, "-o", "json"))["lag"] == 4
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 300), what="folded anew")


def test_the_plan_of_a_rebuild_says_what_is_kept_and_for_how_long(shop: Shop, run: Run) -> None:
    with shop.worker():
        shop.change("partitions=2", "partitions=2, version=2")
        command = "app", "rebuild", shop.file, "--dry-run", "--keep", "2h", "--table"
        code, out, err = run("-b", shop.bootstrap, *command, "spent", "-o", "json")
        assert "no table 'spend'" in run("-b", shop.bootstrap, *command, "spend")[2]
    assert (code, "2h after the switch, flowlog deletes up to " in err) == (0, True), err
    tables = {row["name"]: row["action"] for row in json.loads(out) if row["kind"] == "table"}
    assert tables == {"spent": "recompute", "sizes": "keep", f"{shop.name}-prices": "recompute"}


def test_a_plan_that_repeats_calls_says_so_first(shop: Shop, run: Run) -> None:
    def first_line(*command: str, of: int) -> str:
        return str(run("-b", shop.bootstrap, "app", *command)[of]).splitlines()[0]

    def rewrite(old: str, new: str) -> None:
        Path(shop.file).write_text(Path(shop.file).read_text().replace(old, new))

    out, err = 1, 2
    call = "@app.stream(cost)\nasync def bill(cost: int) -> int:\n    return cost\n\n\n"
    shop.change("@app.table(cost)", f"{call}@app.table(bill)")
    with shop.worker():
        shop.send("orders", 1)
    for app, steps in (shop.file, "bill"), (shop.name, "the async steps"):
        warning = first_line("reset", app, "--dry-run", of=err)
        assert warning.startswith(f"warning: the reset repeats the calls of {steps} ")
    assert "calls" not in first_line("reset", shop.file, "--dry-run", "--to", "end", of=err)
    with shop.worker():
        assert "calls" not in first_line("plan", shop.file, of=out)
        rewrite("partitions=2", "partitions=2, version=2")
        for command, stream in (["plan"], out), (["rebuild", "--dry-run"], err):
            warning = first_line(*command, shop.file, of=stream)
            assert warning.startswith("warning: the rebuild repeats the calls of bill ")


def test_an_app_may_begin_with_any_version_and_is_found_by_its_name(shop: Shop, ask: Ask) -> None:
    shop.change("partitions=2", "partitions=2, version=3")
    with shop.worker():
        assert (
            json.loads(ask("app", "describe", shop.name, "-o", "json"))["app"] == f"{shop.name}.v3"
        )
    shop.change("partitions=2", "partitions=2, version=2")
    with pytest.raises(FlowlogError, match=r"version 3 of .* has taken over from version 2"):
        shop.run_until_it_stops()


def test_the_offsets_of_an_app_are_not_moved_without_its_tables(
    ran: Shop, run: Run, ask: Ask
) -> None:
    reset = ["groups", "reset", ran.name, "--to", "start", "-t", f"{ran.name}-orders", "--execute"]
    code, _out, err = run("-b", ran.bootstrap, *reset)
    assert code == 1
    assert err.startswith(f"error[GROUP_OF_APP]: {ran.name} is an app")
    assert err.endswith(f"try: flowlog app reset {ran.name} -b {ran.bootstrap}\n")
    ask(*reset, "--force")
    with pytest.raises(FlowlogError, match="was set back to offset 0") as caught:
        ran.run_until_it_stops()
    assert caught.value.code == "OFFSETS_MOVED"
    ask(*caught.value.try_command.replace("@TIME", "end").split()[1:])
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 210), what="kept")


@pytest.fixture
def visited(shop: Shop) -> Shop:
    """An app that has counted one visit, behind a new key: the task that reads visits has no table."""
    shop.change("sizes = orders", 'sizes = app.topic("{name}-visits", value=int)')
    with shop.worker() as module:
        shop.send("visits", 1)
        wait_until(holds(module.sizes, "1", 1), what="counted")
    return shop


def test_offsets_of_a_topic_behind_a_new_key_are_not_moved_either(visited: Shop, ask: Ask) -> None:
    visits = f"{visited.name}-visits"
    ask("groups", "reset", visited.name, "--to", "start", "-t", visits, "--execute", "--force")
    [problem] = json.loads(ask("app", "describe", visited.file, "-o", "json"))["problems"]
    assert problem["code"] == "OFFSETS_MOVED"
    with pytest.raises(FlowlogError, match=f"offsets of {visits} are gone or were set") as caught:
        visited.run_until_it_stops()
    assert caught.value.code == "OFFSETS_MOVED"
    ask("app", "reset", visited.file, "--to", f"@{visited.time_ms}", "--yes")
    with visited.worker() as module:
        wait_until(holds(module.sizes, "1", 1), what="counted anew")


def test_a_topic_made_anew_can_be_read_into_the_tables_as_they_are(visited: Shop, ask: Ask) -> None:
    def replace() -> None:
        ask("topics", "delete", f"{visited.name}-visits", "--yes")
        ask("topics", "create", f"{visited.name}-visits", "-p", "2")

    with pytest.raises(FlowlogError, match="was deleted and recreated") as caught:
        visited.run_until_it_stops(replace)
    visited.send("visits", 1)
    command = caught.value.try_command.removeprefix("flowlog ")
    for _ in range(2):  # as somebody does who is not sure
        ask(*command.split())
    with visited.worker() as module:
        wait_until(holds(module.sizes, "1", 2), what="counted on")


def test_a_worker_stops_when_a_topic_that_it_reads_is_deleted(ran: Shop, ask: Ask) -> None:
    orders = f"{ran.name}-orders"
    with pytest.raises(FlowlogError, match=f"{orders}, which {ran.name} uses, was") as caught:
        ran.run_until_it_stops(lambda: ask("topics", "delete", orders, "--yes"))
    assert caught.value.code == "TOPIC_DELETED"
    with ran.worker() as module:  # a new topic, read from its start into the tables as they are
        ran.send("orders", 5)
        wait_until(holds(module.spent, "ada", 710), what="folded on")


def test_a_topic_made_anew_behind_a_workers_back_is_noticed(ran: Shop, ask: Ask) -> None:
    """Its records below the old offset would be skipped without a word."""

    def replace() -> None:
        ask("topics", "delete", f"{ran.name}-orders", "--yes")
        ask("topics", "create", f"{ran.name}-orders", "-p", "2")
        for _ in range(5):
            ran.send("orders", 5)

    with pytest.raises(FlowlogError, match="was deleted and recreated") as caught:
        ran.run_until_it_stops(replace)
    assert caught.value.code == "TOPIC_REPLACED"
    ask("app", "reset", ran.name, "--yes")
    with ran.worker() as module:
        wait_until(holds(module.spent, "ada", 2500), what="folded anew")


def test_a_deleted_changelog_is_not_replaced_by_an_empty_table(ran: Shop, ask: Ask) -> None:
    ask("topics", "delete", f"{ran.name}-spent-changelog", "--yes")
    with pytest.raises(FlowlogError, match="and with it the state of table spent"):
        ran.run_until_it_stops()


def test_a_table_that_comes_back_says_that_it_has_missed_records(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    """Refusing it would stop a rolling deployment that adds a table."""
    shop.change(SIZES, 'sizes = orders.count(name="sizes")\n')
    with shop.worker() as module:
        shop.send("orders", 1)
        wait_until(holds(module.sizes, "ada", 1), what="counted")
    shop.change(SIZES, "")
    with shop.worker():
        pass
    assert "are missing" not in caplog.text
    shop.change(SIZES, 'sizes = orders.count(name="sizes")\n')
    with shop.worker():
        pass
    assert "without this table are missing from it" in caplog.text


def test_damaged_state_is_restored_from_the_changelog(ran: Shop) -> None:
    for manifest in ran.state.glob("**/MANIFEST*"):
        manifest.write_bytes(b"")
    with ran.worker() as module:
        assert module.spent.local.get("ada") == 210
        assert module.prices.local.get("ada") == 100


def test_a_reset_by_name_leaves_an_app_alone_whose_name_begins_the_same(
    ran: Shop, ask: Ask, tmp_path: Path
) -> None:
    """As when a new version runs beside the old one, which is then given up."""
    other = Shop(ran.bootstrap, tmp_path, f"{ran.name}-2")
    with other.worker():
        pass
    ask("app", "reset", ran.name, "--yes")
    document = json.loads(ask("app", "describe", other.file, "-o", "json"))
    assert (len(document["inputs"]), len(document["topics"]), document["problems"]) == (3, 5, [])


def test_a_worker_stops_when_its_tables_do_not_fit_a_topic_that_has_grown(
    ran: Shop, ask: Ask
) -> None:
    with pytest.raises(FlowlogError) as caught:
        ran.run_until_it_stops(lambda: ask("topics", "partitions", f"{ran.name}-orders", "4"))
    assert caught.value.code == "PARTITIONS_CHANGED"
    command = caught.value.try_command.replace("APP", ran.file).split()[1:]
    plan = ask(*command, "--dry-run", "-o", "json")
    assert f"{ran.name}-spent-changelog" in plan
    ask(*command, "--yes")
    with ran.worker() as module:
        wait_until(holds(module.sizes, "2", 1), what="kept")
        ran.send("orders", 2)
        wait_until(holds(module.sizes, "2", 2), what="counted on")
    assert json.loads(ask("app", "describe", ran.file, "-o", "json"))["problems"] == []


def test_new_partitions_of_a_topic_are_read(shop: Shop, ask: Ask) -> None:
    """By an app without tables, which they always fit."""
    code = f"""
import flowlog as fl

app = fl.App("{shop.name}", partitions=1)
lines, copies = (app.topic(f"{shop.name}-{{name}}", value=str) for name in ("orders", "copies"))


@app.stream(lines, to=copies)
def copy(line: str) -> str:
    return line
"""
    Path(shop.file).write_text(code)
    with shop.worker():
        ask("topics", "partitions", f"{shop.name}-orders", "3")
        for number in range(20):
            shop.send("orders", number, key=str(number))
        copies = ask("consume", f"{shop.name}-copies", "--from", "start", "-n", "20")
    assert {int(line.split()[-1]) for line in copies.splitlines()} == set(range(20))


def test_an_app_does_not_take_over_the_topics_of_one_with_a_similar_name(
    shop: Shop, tmp_path: Path
) -> None:
    shop.change('name="sizes"', 'name="eu-sizes"')
    with shop.worker() as module:
        shop.send("orders", 1)
        wait_until(holds(module.sizes, "1", 1), what="counted")
    other = Shop(shop.bootstrap, tmp_path, f"{shop.name}-eu")
    with pytest.raises(FlowlogError, match=f"belongs to the app {shop.name}\n"):
        check_start(
            admin_of(Cluster(ClientSettings(bootstrap=shop.bootstrap))),
            load_app(other.file).topology(),
        )
