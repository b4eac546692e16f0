"""`flowlog app rebuild` in processes of its own, while records come in and things are killed."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.process import Process
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.e2e

CODE = """
import flowlog as fl

app = fl.App("{name}", partitions=2, version={version})
orders = app.topic("{name}-orders", value=int)
direct, spread = (app.topic(f"{name}-{{to}}", value=str) for to in ("direct", "spread"))


@app.stream(orders, to=direct)
def answer(order: int) -> str:
    return f"{version} {{order}}"


@app.stream(orders.by(lambda order: order % 7, name="by-rest"), to=spread)
def answer_later(order: int, seen: fl.State[int]) -> str:
    return f"{version} {{order}}"


@app.table(orders, by=lambda order: order % 10)
def totals(total: int, order: int) -> int:
    return total + {version} * order


seconds = orders.by(lambda order: order % 3, name="by-third").count(
    name="seconds", window=fl.tumbling("1s", grace="5s"), emit="close"
)
seconds.to(app.topic("{name}-seconds", key=fl.Windowed[int], value=int))
"""
BACKLOG = 5_000

wait = partial(wait_until, deadline_s=120)
"""A rebuild takes a dozen steps that each wait for others."""


class Shop:
    """An app whose versions say who they are, and a producer that never rests."""

    def __init__(self, bootstrap: str, folder: Path) -> None:
        self.name = f"shop-{uuid4().hex[:8]}"
        self.bootstrap = bootstrap
        self.folder = folder
        self.sent, self.more_code = 0, ""
        self._rebuild: Process | None = None
        self._enough = threading.Event()
        self._thread = threading.Thread(target=self._produce)

    def code(self, version: int) -> str:
        file = self.folder / f"shop_{version}.py"
        file.write_text(CODE.format(name=self.name, version=version) + self.more_code)
        return str(file)

    def worker(self, version: int) -> WorkerProcess:
        return WorkerProcess(self.code(version), self.bootstrap, self.folder, f"v{version}", {})

    def rebuild(self, *options: str, verb: str = "rebuild", version: int = 2) -> Process:
        command = [sys.executable, "-m", "flowlog", "app", verb, self.code(version), "--yes"]
        command += ["-b", self.bootstrap, "--state-dir", str(self.folder / "rebuild"), *options]
        self._rebuild = Process(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        return self._rebuild

    def kill_a_rebuild(self, step: str) -> None:
        """Begin one, kill it in this step, and wait until version 1 writes again."""
        killed = self.rebuild()
        wait(lambda: self.step() == step, what=step)
        killed.kill()
        killed.communicate()
        before = len(self.results("direct"))
        wait(lambda: len(self.results("direct")) > before, what="version 1 going on")

    def step(self) -> str:
        """Of the rebuild; "live" once the new version is."""
        cluster = Cluster(ClientSettings(bootstrap=self.bootstrap))
        versions = VersionLog(admin_of(cluster), self.name).refresh()
        return "live" if versions.live == 2 else versions.step

    def topics(self) -> set[str]:
        names = Cluster(ClientSettings(bootstrap=self.bootstrap)).topic_names()
        return {name for name in names if name.startswith(self.name)}

    def results(self, topic: str) -> list[tuple[int, int]]:
        """Version and order of each."""
        found = read_committed(self.bootstrap, f"{self.name}-{topic}")
        pairs = [message.value().decode().split() for message in found]
        return [(int(version), int(order)) for version, order in pairs]

    def counts(self) -> Counter[tuple[int, int]]:
        """The orders by rest and second, of seconds that must have closed by now."""
        found = read_committed(self.bootstrap, f"{self.name}-orders")
        times = [(int(message.value()) % 3, message.timestamp()[1]) for message in found]
        last_ms = max(time_ms for _, time_ms in times) - 5_000
        counts = Counter((rest, time_ms // 1000) for rest, time_ms in times)
        return Counter({key: n for key, n in counts.items() if (key[1] + 1) * 1000 <= last_ms})

    def closed(self) -> list[tuple[tuple[int, int], int]]:
        """What came out for each of them."""
        found = read_committed(self.bootstrap, f"{self.name}-seconds")
        keys = [(int(m.key()[:-8]), int.from_bytes(m.key()[-8:], "big") // 1000) for m in found]
        return sorted(zip(keys, (int(m.value()) for m in found), strict=True))

    def __enter__(self) -> Shop:
        self._thread.start()
        wait(lambda: self.sent >= BACKLOG, what="a backlog")
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_producing()
        if self._rebuild is not None:
            self._rebuild.kill()
            self._rebuild.communicate()

    def stop_producing(self) -> None:
        self._enough.set()
        self._thread.join()

    def _produce(self) -> None:
        cluster = Cluster(ClientSettings(bootstrap=self.bootstrap))
        create_topic(cluster, NewTopic(f"{self.name}-orders", 2))
        with producing(self.bootstrap) as producer:
            while not self._enough.wait(0.0 if self.sent < BACKLOG else 0.005):
                producer.produce(f"{self.name}-orders", str(self.sent), key=str(self.sent % 100))
                producer.poll(0)
                self.sent += 1


@pytest.fixture
def shop(flowlog_broker: Any, tmp_path: Path) -> Iterator[Shop]:
    with Shop(flowlog_broker.bootstrap, tmp_path) as shop:
        yield shop


def answered(worker: WorkerProcess) -> Callable[[], bool]:
    return lambda: worker.ask("/v1/tables/totals/1") is not None


@pytest.mark.slow
@pytest.mark.parametrize("killed_in", [pytest.param("", id="never killed"), "building", "stopping"])
def test_each_record_is_answered_once_and_the_tables_are_the_new_functions(
    shop: Shop, killed_in: str
) -> None:
    old, new = shop.worker(1), shop.worker(2)
    try:
        old.start()
        wait(answered(old), what="version 1 at work")
        if killed_in:
            shop.kill_a_rebuild(killed_in)
            assert answered(old)()

        rebuild = shop.rebuild("--keep", "0s")
        wait(lambda: shop.step() == "live", what="version 2 live")
        new.start()
        said, _ = rebuild.communicate(timeout=stretched(60))
        assert rebuild.returncode == 0, said
        wait(lambda: "error[APP_REPLACED]: version 2 of" in old.log(), what="the old end")
        wait(answered(new), what="version 2 answering")

        shop.stop_producing()
        orders = range(shop.sent)
        for topic in ("direct", "spread"):
            wait(lambda topic=topic: len(shop.results(topic)) >= shop.sent, what=topic)
        direct, spread = shop.results("direct"), shop.results("spread")
        assert sorted(order for _, order in direct) == list(orders)
        assert sorted(direct) == sorted(spread), "both behind the same records"
        assert {version for version, _ in direct} == {1, 2}
        wait(lambda: len(shop.closed()) >= len(shop.counts()), what="closed")
        assert shop.closed() == sorted(shop.counts().items()), "each window once, and complete"
        totals = Counter[str]()
        for order in orders:
            totals[str(order % 10)] += 2 * order

        def table() -> dict[str, int]:
            answer = new.ask("/v1/tables/totals")
            return {row["key"]: row["value"] for row in answer["entries"]}

        wait(lambda: table() == totals, what="the batch answer")
        kept = [name for name in shop.topics() if "changelog" in name and ".v2" not in name]
        assert all(name.endswith("-flowlog-types-changelog") for name in kept), "versions share it"
    finally:
        old.close()
        new.close()


PICKY = """
@app.table(orders, on_error=fl.dlq())
def picky(count: int, order: int) -> int:
    assert order >= (2 if app.version == 1 else 5)
    return count + 1
"""


@pytest.mark.thorough
def test_new_failures_keep_the_old_version_until_they_are_accepted(shop: Shop) -> None:
    shop.more_code = PICKY
    shop.stop_producing()
    old = shop.worker(1)
    try:
        old.start()
        wait(answered(old), what="version 1 at work")
        before, refused = shop.topics(), shop.rebuild()
        said, _ = refused.communicate(timeout=stretched(120))
        assert (refused.returncode, "error[REBUILD_FAILURES]" in said) == (1, True), said
        assert "3 in picky (AssertionError)" in said
        assert shop.topics() == {*before, f"{shop.name}.versions"}
        assert answered(old)()

        shop.rebuild("--accept-failures", "--keep", "0s")
        wait(lambda: f"{shop.name}-picky-changelog" not in shop.topics(), what="the clean-up")
        letters = read_committed(shop.bootstrap, f"{shop.name}-dlq")
        assert sorted(int(one.value()) for one in letters) == [0, 1, 2, 3, 4]
    finally:
        old.close()


@pytest.mark.parametrize(
    "rolls_back",
    [pytest.param(False, marks=pytest.mark.thorough), pytest.param(True, marks=pytest.mark.slow)],
)
def test_one_table_is_held_compared_and_promoted(shop: Shop, rolls_back: bool) -> None:
    def has_totals(version: int) -> bool:
        found = read_committed(shop.bootstrap, f"{shop.name}-totals")
        expected = {n: version * sum(range(n, shop.sent, 10)) for n in range(10)}
        return {int(one.key()): int(one.value()) for one in found} == expected

    shop.more_code = f'totals.to("{shop.name}-totals")'
    if not rolls_back:
        shop.stop_producing()
    old, promoting = shop.worker(1), None
    try:
        old.start()
        wait(answered(old), what="version 1 at work")
        held = shop.rebuild("--table", "totals", "--hold")
        said, _ = held.communicate(timeout=stretched(120))
        assert (held.returncode, shop.step()) == (0, "building"), said
        assert ["keep", "table", "seconds"] in map(str.split, said.splitlines())
        diff = [sys.executable, "-m", "flowlog", "app", "diff", shop.code(2), "-b", shop.bootstrap]
        [table] = json.loads(subprocess.check_output([*diff, "-o", "json"]))["tables"]
        assert (table["table"], table["changed"]) == ("totals", 10)
        assert {int(one["new"]) / int(one["old"]) for one in table["samples"]} == {2}

        promoting = shop.rebuild(verb="promote")
        wait(lambda: shop.step() == "live", what="version 2 live")
        if rolls_back:
            wait(lambda: 2 in dict(shop.results("direct")), what="version 2 at work")
            shop.rebuild(verb="rollback", version=1)
            wait(lambda: not any(".v2" in name for name in shop.topics()), what="the rollback")
        shop.stop_producing()
        wait(lambda: has_totals(1 if rolls_back else 2), what="the corrected output")
        wait(lambda: len(shop.results("spread")) >= shop.sent, what="all results")
        assert sorted(order for _, order in shop.results("spread")) == list(range(shop.sent))
        wait(lambda: len(shop.closed()) >= len(shop.counts()), what="closed")
        assert shop.closed() == sorted(shop.counts().items()), "each window once, and complete"
    finally:
        old.close()
        if promoting not in (None, shop._rebuild):  # The shop ends its last command.
            promoting.kill()
            promoting.communicate()
