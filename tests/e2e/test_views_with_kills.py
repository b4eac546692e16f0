"""A view with a join, a window and a group gives DuckDB's rows on real workers that are killed."""

import time
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from random import Random

import msgspec
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.frames.table_finding import find_tables
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.streams_chaos.rounds import DEADLINE_S, WORKER
from tests.e2e.test_recipes_with_kills import bootstrap  # noqa: F401
from tests.e2e.worker_process import WorkerProcess
from tests.streams.arrivals import Sent, arranged
from tests.views.in_time import GRACE_MS, batch_answer, counted
from tests.waiting import wait_until

WINDOWS = """select a.who, a.ms // 5000 * 5000 as start, count(*) as pairs, sum(b.n) as total
    from a join b on a.who = b.who and b.ms between a.ms and a.ms + 1000
    join c on c.n = b.n and c.ms between a.ms - 1000 and a.ms group by all"""
PROGRAM = f'''
from dataclasses import dataclass
import flowlog as fl

@dataclass
class Event:
    who: str
    n: int
    ms: int

app = fl.App("timed")
for name in "abc":
    app.topic(name, value=Event, ts="ms")
app.view("windows", """{WINDOWS}""", grace={GRACE_MS}).to("results")
app.view("most", "select max(k) as k from (select who, sum(pairs) as k from windows group by who)")
'''


@dataclass
class Event:
    who: str
    n: int
    ms: int


def some_records(start_ms):
    random, sent = Random(1), []
    for topic in "abc" * 120:
        one = Event(random.choice("uvwx"), random.randrange(4), start_ms + random.randrange(90_000))
        sent.append(Sent(topic, random.choice("klmn"), one, one.ms))
    return arranged(sent, "shuffled", 1, GRACE_MS)


def last_records(start_ms):
    """They move the time of every task. Their own windows stay open."""
    events = [Event(who, n, start_ms + 600_000) for who in "uvwx" for n in range(4)]
    return [Sent(topic, "klmn"[one.n], one, one.ms) for topic in "abc" for one in events]


@pytest.mark.thorough
@pytest.mark.real_starts
def test_a_view_in_time_through_kills(bootstrap, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    start_ms = (int(time.time()) - 3_600) * 1_000
    records, cluster = some_records(start_ms), Cluster(ClientSettings(bootstrap=bootstrap))
    wanted = batch_answer(WINDOWS, records)
    (tmp_path / "app.py").write_text(PROGRAM)
    for name in "a", "b", "c", "results":
        create_topic(cluster, NewTopic(name, 2))

    def send(some):
        with producing(bootstrap) as producer:
            for topic, key, value, _ in some:
                producer.produce(topic, msgspec.json.encode(value), key)

    def rows():
        found = read_committed(bootstrap, "results")
        return counted(msgspec.json.decode(one.value()).values() for one in found)

    def serves(worker):
        return worker.ask("/v1/tasks") is not None

    with ExitStack() as stack:
        workers = [WorkerProcess("app.py:app", bootstrap, tmp_path, name, WORKER) for name in "ab"]
        half = len(records) // 2
        send(records[:half])
        for worker in workers:
            stack.enter_context(closing(worker)).start()
        wait_until(lambda: all(map(serves, workers)), what="started", deadline_s=DEADLINE_S)
        wait_until(rows, what="the first windows", deadline_s=DEADLINE_S)
        workers[0].kill()
        send(records[half:] + last_records(start_ms))
        workers[0].lose_disk()
        workers[0].start()
        with suppress(TimeoutError):  # The comparison below says more.
            wait_until(lambda: rows() == wanted, what="the batch answer", deadline_s=DEADLINE_S)
        assert wanted
        assert rows() == wanted

        # The parts of views are not listed, but answer to their names.
        wait_until(lambda: find_tables(cluster)[0], what="the tables")
        assert list(find_tables(cluster)[0]) == [("timed", "most")]
        assert [one["name"] for one in workers[1].ask("/v1/tables?types=true")["tables"]] == [
            "most"
        ]
        for part in "most-group-1", "windows-windows-1":
            wait_until(
                lambda part=part: workers[1].ask(f"/v1/tables/{part}") is not None, what=part
            )
