"""Views on real workers that are killed: they end with DuckDB's rows, and no read of a gathered one is false."""

import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from random import Random

import msgspec
import psycopg
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.frames.table_finding import find_tables
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import single_node
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER, DEADLINE_S, WORKER
from tests.e2e.test_recipes_with_kills import bootstrap  # noqa: F401
from tests.e2e.worker_process import WorkerProcess
from tests.servers.postgres import PostgresServer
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


BANK = '''
from dataclasses import dataclass
import flowlog as fl

@dataclass
class Transfer:
    payer: str
    payee: str
    cents: int

app = fl.App("bank", partitions=4)
app.topic("transfers", value=Transfer)
balances = app.view("balances", """
    with credits as (select payee as account, sum(cents) as cents from transfers group by all),
         debits as (select payer as account, sum(cents) as cents from transfers group by all)
    select coalesce(c.account, d.account) as account,
           coalesce(c.cents, 0) - coalesce(d.cents, 0) as balance
    from credits c full join debits d on c.account = d.account""")
total = app.view("total", "select coalesce(sum(balance), 0) as total from balances")
balances.to(fl.io.sql("URL", table="balances"))
'''
TRANSFERS_PER_S = 200
TRANSFERS_AT_ONCE = 8
ANSWERS_PER_ROUND = 15


@contextmanager
def steady_transfers(address):
    """Send transfers between ten accounts during the block. It gets the balances that they lead to."""
    balances, random, is_over = Counter(), Random(1), threading.Event()

    def send():
        with producing(address) as producer:
            while not is_over.wait(TRANSFERS_AT_ONCE / TRANSFERS_PER_S):
                for _ in range(TRANSFERS_AT_ONCE):
                    payer, payee = random.sample("abcdefghij", 2)
                    cents = random.randrange(1, 1_000_000)
                    transfer = {"payer": payer, "payee": payee, "cents": cents}
                    producer.produce("transfers", msgspec.json.encode(transfer), str(cents))
                    balances.update({payer: -cents, payee: cents})
                producer.flush(DEADLINE_S)  # On a busy machine, the broker must not fall behind.

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield balances
        finally:
            is_over.set()
        sending.result()


class Auditor:
    """Reads the bank's books in three ways, and keeps each total that it finds."""

    def __init__(self, workers, database):
        self._workers, self._database, self._random = workers, database, Random(1)
        self.totals = defaultdict(list)
        self.answers = defaultdict(set)
        """The different balances that it has seen."""

    def read(self):
        if found := self._ask("/v1/tables/total/all"):
            self.totals["key"].append(int(found["value"]["total"]))
        for way, balances in ("scan", self.scanned()), ("sink", self.stored()):
            if balances:
                self.totals[way].append(sum(balances.values()))
                self.answers[way].add(frozenset(balances.items()))

    def scanned(self):
        """Each page may come from another worker. None if the scan has to begin again."""
        balances, after = {}, ""
        while page := self._ask(f"/v1/tables/balances?limit=3{after}"):
            if "warnings" in page:
                return None
            rows = (entry["value"] for entry in page["entries"])
            balances |= {row["account"]: int(row["balance"]) for row in rows}
            if not page["next"]:
                return balances
            after = f"&after={page['next']}"
        return None

    def stored(self):
        try:
            return dict(self._database.execute("select account, balance from balances"))
        except psycopg.errors.UndefinedTable:
            return None

    def read_new_answers(self):
        """Go on until the scans and the sink have each shown many new answers."""
        before = {way: len(self.answers[way]) for way in ("scan", "sink")}

        def has_enough():
            self.read()
            return all(len(self.answers[way]) >= before[way] + ANSWERS_PER_ROUND for way in before)

        wait_until(
            has_enough,
            what="new answers",
            deadline_s=DEADLINE_S,
            explain=lambda: [worker.log() for worker in self._workers],
        )

    def _ask(self, path):
        worker = self._random.choice([one for one in self._workers if one.is_running])
        return worker.ask(path + ("&" if "?" in path else "?") + "wait=0s")


@pytest.mark.parametrize(
    "broker_kind",
    [
        pytest.param(BrokerProcess, marks=pytest.mark.servers, id="flowlog"),
        pytest.param(single_node, marks=pytest.mark.kafka, id="kafka"),
    ],
)
def test_no_read_of_a_busy_bank_is_false_through_kills(broker_kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "broker").mkdir()
    with ExitStack() as stack:
        postgres = stack.enter_context(PostgresServer({"fsync": "off"}))
        address = stack.enter_context(broker_kind(tmp_path / "broker", BROKER)).bootstrap
        create_topic(Cluster(ClientSettings(bootstrap=address)), NewTopic("transfers", 4))
        (tmp_path / "app.py").write_text(BANK.replace("URL", postgres.url))
        workers = [WorkerProcess("app.py:app", address, tmp_path, name, WORKER) for name in "ab"]
        for worker in workers:
            stack.enter_context(closing(worker)).start()
        auditor = Auditor(
            workers, stack.enter_context(psycopg.connect(postgres.url, autocommit=True))
        )
        with steady_transfers(address) as balances:
            auditor.read_new_answers()
            for worker in workers:
                worker.kill()
                worker.lose_disk()
                worker.start()
                auditor.read_new_answers()
        wait_until(
            lambda: auditor.scanned() == auditor.stored() == dict(balances),
            what="the last balances",
            deadline_s=DEADLINE_S,
        )
    counts = {way: (sum(map(bool, found)), len(found)) for way, found in auditor.totals.items()}
    print("false reads, and all reads:", counts)
    assert {way: false for way, (false, _) in counts.items()} == {"key": 0, "scan": 0, "sink": 0}
