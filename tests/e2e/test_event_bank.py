"""The bank of examples/event_bank on real workers: clients retry while workers and the broker are killed."""

import asyncio
import json
import random
import runpy
import subprocess
import sys
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace

import pytest

import flowlog as fl
from examples.event_bank import app as bank
from examples.event_bank.app import Deposit, Received, Sent, Transfer, Withdraw, accounts
from flowlog.client.errors import ClientError
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaCluster
from tests.e2e.running_worker import read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.e2e

ROOT = Path(__file__).parents[2]
KEYS = [f"account-{n}" for n in range(40)]
CALLERS = 20
GROUPS = {
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "500",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
}
BROKER = {
    **GROUPS,
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
}
WORKER = {"session.timeout.ms": "3000", "heartbeat.interval.ms": "300"}


class Bank:
    def __init__(self, broker, folder, stack):
        self.broker, self.folder, self._stack = broker, folder, stack
        self.outcomes = {}
        """By id: key, command, and its events or the reason of its rejection."""

    def code(self, version):
        text = Path(bank.__file__).read_text().replace('"bank",', f'"bank", version={version},')
        (file := self.folder / f"bank_{version}.py").write_text(text)
        return str(file)

    def worker(self, name, version=1):
        worker = WorkerProcess(self.code(version), self.broker.bootstrap, self.folder, name, WORKER)
        self._stack.enter_context(closing(worker)).start()
        return worker

    def flowlog(self, *arguments):
        command = [sys.executable, "-m", "flowlog", *arguments, "-b", self.broker.bootstrap]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=stretched(300), cwd=self.folder
        )
        assert done.returncode == 0, done.stderr

    def send(self, numbers):
        async def caller(left):
            for number in left:
                draw = random.Random(number)
                amount, key = draw.randint(1, 100), draw.choice(KEYS)
                kinds = Deposit(amount), Withdraw(amount), Transfer(draw.choice(KEYS), amount)
                command, id = draw.choice(kinds), f"command-{number}"
                result = await until_answered(key, command, id)
                if number % 10 == 0:
                    assert await until_answered(key, command, id) == result
                self.outcomes[id] = key, command, result

        async def until_answered(key, command, id):
            async with asyncio.timeout(240):
                while True:
                    try:
                        return (await accounts.execute(key, command, id=id, timeout="2s")).events
                    except fl.Reject as rejection:
                        return rejection.reason
                    except fl.OutcomeUnknown, ClientError:
                        continue

        async def run():
            async with bank.app.connect(self.broker.bootstrap):
                left = iter(numbers)
                await asyncio.gather(*(caller(left) for _ in range(CALLERS)))

        asyncio.run(run())

    def records(self, topic):
        found = read_committed(self.broker.bootstrap, f"bank-accounts-{topic}")
        return [(m.key().decode(), json.loads(m.value()), dict(m.headers())) for m in found]

    def check(self, version=1):
        """Each command has one outcome, and balances and the projection equal the events."""
        module = SimpleNamespace(**runpy.run_path(self.code(version)))
        with module.app.connect(self.broker.bootstrap) as client:
            client.caught_up(timeout="3m")
            tables = {
                key: (client.get(module.accounts, key).balance, client.get(module.turnover, key))
                for key in KEYS
            }
        firsts = Counter(
            headers["flowlog.command-id"].decode()
            for _, verdict, headers in self.records("outcomes")
            if "flowlog.command-id" in headers and not verdict.get("repeated")
        )
        assert firsts == dict.fromkeys(self.outcomes, 1)
        by_id, sums, moved = defaultdict(list), defaultdict(lambda: [0, 0, 0]), Counter()
        for key, fields, headers in self.records("events"):
            event = getattr(bank, fields.pop("type"))(**fields)
            by_id[headers.get("flowlog.command-id", b"").decode()].append(event)
            is_credit = isinstance(event, bank.Deposited | Received)
            totals = sums[key]
            totals[0] += event.amount if is_credit else -event.amount
            totals[1] += event.amount
            totals[2] += 1
            assert (int(headers["flowlog.version"]), totals[0] >= 0) == (totals[2], True)
            if isinstance(event, Sent):
                moved[key, event.to, event.amount] += 1
            if isinstance(event, Received):
                moved[event.sender, key, event.amount] -= 1
        assert not any(moved.values()), "each transfer has arrived once"
        by_id.pop("", None)
        assert by_id == {id: r for id, (_, _, r) in self.outcomes.items() if isinstance(r, list)}
        assert tables == {key: (sums[key][0], sums[key][1] or None) for key in KEYS}


def run_with_kills(broker, folder, *, commands, worker_kills, broker_kills, nodes=()):
    """`nodes`: those of a cluster, which are killed in turn."""
    brokers = cycle(nodes or [broker])
    draw = random.Random(1)
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        run = Bank(broker, folder, stack)
        workers = [run.worker(name) for name in ("first", "second")]
        sending = pool.submit(run.send, range(commands))

        def has_answered(count):
            for worker in workers:
                worker.start_again_if_it_found_no_broker()
            return sending.done() or len(run.outcomes) >= count

        faults = ["worker"] * worker_kills + ["broker"] * broker_kills
        draw.shuffle(faults)
        for at, fault in enumerate(faults, 1):
            count = at * commands // (len(faults) + 1)
            wait_until(lambda n=count: has_answered(n), what=f"{count} outcomes", deadline_s=240)
            victim = next(brokers) if fault == "broker" else draw.choice(workers)
            victim.kill()
            if fault == "worker" and draw.random() < 0.3:
                victim.lose_disk()
            victim.start()
        wait_until(lambda: has_answered(commands), what="all outcomes", deadline_s=240)
        sending.result()
        run.check()

        more = range(commands, commands + commands // 4)
        sending = pool.submit(run.send, more)
        rebuild = pool.submit(run.flowlog, "app", "rebuild", run.code(2), "--yes")
        wait_until(
            lambda: rebuild.done() or "APP_REPLACED" in workers[0].log(),
            what="the switch",
            deadline_s=240,
        )
        second = run.worker("rebuilt", version=2)
        rebuild.result()  # It ends when another worker has joined.
        sending.result()
        run.send(range(0, commands, 50))  # The new version knows the ids.
        run.check(version=2)

        second.stop()
        run.flowlog("app", "reset", "bank.v2", "--yes", "--state-dir", "rebuilt")
        run.worker("reset", version=2)
        run.send(range(1, commands, 50))
        run.check(version=2)


@pytest.fixture
def broker(tmp_path):
    with BrokerProcess(tmp_path / "broker", BROKER) as process:
        yield process


@pytest.mark.slow
def test_each_command_has_one_outcome_through_kills_a_rebuild_and_a_reset(broker, tmp_path):
    run_with_kills(broker, tmp_path, commands=1_000, worker_kills=2, broker_kills=1)


@pytest.mark.slow
def test_ten_thousand_commands(broker, tmp_path):
    run_with_kills(broker, tmp_path, commands=10_000, worker_kills=20, broker_kills=3)


@pytest.mark.slow
@pytest.mark.kafka
def test_ten_thousand_commands_on_apache_kafka(tmp_path):
    """A single node that is killed can lose a commit's markers; see docs/reliability.md."""
    with KafkaCluster(tmp_path / "kafka", GROUPS) as cluster:
        nodes = list(cluster.brokers.values())
        run_with_kills(
            cluster, tmp_path, commands=10_000, worker_kills=20, broker_kills=3, nodes=nodes
        )


@pytest.mark.thorough
def test_the_teller_can_run_twice(broker, tmp_path):
    with ExitStack() as stack:
        Bank(broker, tmp_path, stack).worker("worker")
        for _ in range(2):
            printed = subprocess.run(
                [sys.executable, "-m", "examples.event_bank.teller"],
                env={"FLOWLOG_BOOTSTRAP": broker.bootstrap},
                cwd=ROOT,
                capture_output=True,
                text=True,
                check=True,
            ).stdout
            assert printed.splitlines() == [
                "2 [Sent(to='savings', amount=30)] Account(balance=70)",
                "refused: insufficient funds",
                "savings: Account(balance=30)",
                "turnover: 130",
                "before the transfer: Account(balance=100)",
                "1 Deposited(amount=100)",
                "2 Sent(to='savings', amount=30)",
            ]
