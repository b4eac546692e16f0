"""A worker stops at input that was deleted before it was read, and at nothing else."""

from contextlib import closing

import pytest
from msgspec.structs import replace

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.client.reading.positions import Anchor, Position
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.input_gaps import Gap, gap_after
from flowlog.streams.control.commands.accept import accept_gaps
from flowlog.streams.losses import noted_losses
from flowlog.streams.ports import Committed
from flowlog.streams.stored.positions import (
    START_UNKNOWN,
    TaskPosition,
    decode_position,
    encode_position,
)
from flowlog.streams.transports.memory.backup import MemoryBackup
from flowlog.streams.transports.memory.log import Transaction
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.control.bench import failing
from tests.streams.simulation import commands
from tests.streams.simulation.mirror import PickyTarget
from tests.streams.simulation.test_repartition import ledger, started
from tests.streams.simulation.test_switches import refused

PART = Partition("in", 0)


def summing(version=1, *, bad=(), by=None, **options):
    app = fl.App("a", version=version, partitions=1, **options)

    @app.table(app.topic("in", key=str, value=int), by=by)
    def total(total: int, number: int) -> int:
        assert number not in bad
        return total + number

    total.to("out")
    return app


class Site(WorkerSimulation):
    """A cluster that holds nothing, as Apache Kafka."""

    def __init__(self, app, **options):
        super().__init__(app, 0, faults=Faults(slows_workers=False), **options)
        self.cluster.keeps_unread_records, self.cluster.trims = False, True

    def send(self, *numbers, transaction=None):
        for number in numbers:
            row = b"k", b"%d" % number, self.cluster.clock.now_ms(), None, None
            self.cluster.write("in", row, 0, transaction)

    def send_in_transaction(self, number, *, is_aborted=False):
        self.send(number, transaction=(transaction := Transaction(self.cluster.clock.now_s)))
        self.cluster.end_transaction(transaction, is_aborted=is_aborted)

    def expire(self):
        log = self.cluster.log("in", 0)
        log.start_offset = log.end_offset

    def work(self, *numbers):
        """The total after these numbers."""
        self.send(*numbers)
        self.start_workers(1)
        self.settle(0.5)
        return int(results[-1].value()) if (results := self.cluster.read("out")) else 0

    def stop(self):
        self.stop_workers()
        self.run_for(6)

    def run(self, command):
        return self.finish(self.command(command))


@pytest.fixture
def site():
    with closing(Site(summing())) as site:
        yield site


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("first", [(), (1,)], ids=["nothing read", "one read"])
def test_one_deleted_record_stops_the_worker_until_that_is_accepted(site, first, is_running):
    site.work(*first)
    for _ in range(2):  # An acceptance covers no later gap.
        before, offset = site.work(), site.cluster.log("in", 0).end_offset
        if not is_running:
            site.stop()
        site.send(100)
        site.expire()
        site.send(2)
        for _ in range(2):
            with pytest.raises(FlowlogError, match=f"offsets {offset} to {offset} of in-0") as stop:
                site.work()
            site.stop()
        assert stop.value.code == "INPUT_MISSING"
        assert stop.value.try_command == "flowlog app accept a --missing-input"
        assert accept_gaps(site.admin, "a") == [Gap(PART, offset, offset + 1)]
        assert site.work() == before + 2


def test_a_gap_after_a_bad_first_record_stops_the_worker():
    with closing(Site(summing(bad=[1]))) as site:
        with pytest.raises(FlowlogError, match="AssertionError"):
            site.work(1, 2)
        site.deploy(summing())
        site.run_for(6)
        site.expire()
        with refused("INPUT_MISSING", "offsets 0 to 1 of in-0"):
            site.work()


def test_a_gap_after_expired_offsets_stops_the_worker(site):
    site.work(1)
    site.stop()
    site.cluster.group("a").offsets.clear()
    site.send(2)
    site.expire()
    with refused("INPUT_MISSING", "offsets 1 to 1 of in-0"):
        site.work()


def test_nothing_is_accepted_without_a_gap_or_while_a_worker_runs(site):
    site.work(1)
    assert accept_gaps(site.admin, "a") == []
    site.send(2)
    site.expire()
    with refused("APP_RUNS"):
        accept_gaps(site.admin, "a")


def test_a_topic_that_the_code_accepts_counts_its_gaps_as_losses(caplog):
    before = noted_losses()
    with closing(Site(summing(accept_missing_input=["in"]))) as site:
        site.work(1)
        site.stop()
        site.send(100)
        site.expire()
        assert site.work(2) == 3
    assert noted_losses() - before == {"input": 1}
    assert "offsets 1 to 1 of in-0 were deleted" in caplog.text


def test_a_worker_that_cannot_ask_what_is_gone_does_not_go_on(site):
    site.work(1)
    site.sessions()[0].context.quick_admin.offset_ranges = failing()
    site.send(100)
    site.expire()
    with refused("TIMED_OUT"):
        site.work(2)
    assert site.cluster.group("a").offsets["in", 0].offset == 1


@pytest.mark.parametrize("is_running", [False, True])
def test_expired_markers_and_aborted_records_are_no_gap(site, is_running):
    site.work()
    site.send_in_transaction(1)
    site.work()
    for _ in range(5):
        site.send_in_transaction(100, is_aborted=True)
    site.work()
    if not is_running:
        site.stop()
    site.expire()
    assert site.work(2) == 3


def test_compacted_records_are_no_gap(site):
    site.work(1)
    site.stop()
    site.send(100, 2)
    site.cluster.log("in", 0).compact()
    assert site.work() == 3


def test_a_first_start_on_a_later_log_start_is_no_gap_even_if_it_reads_nothing():
    with closing(Site(summing(bad=[1]))) as site:
        site.send(*[100] * 9)
        site.expire()
        with pytest.raises(FlowlogError, match="AssertionError"):
            site.work(1)
        assert site.cluster.group("a").offsets["in", 0].offset == 0
        site.deploy(summing())
        site.run_for(6)
        assert site.work(2) == 3


@pytest.mark.parametrize("anchor", [Anchor.START, Anchor.END])
def test_a_reset_is_followed_by_a_first_start(site, anchor):
    site.work(1)
    site.stop()
    site.run(commands.reset(summing(), begin=Position(anchor)))
    site.send(*[100] * 9)
    site.expire()
    assert site.work(2) == 2


def test_a_repartitioning_and_an_erasure_make_no_gap(site):
    site.send(*[100] * 9)
    site.expire()
    site.work(1)
    site.expire()
    site.run(commands.forget(summing(), "k"))
    site.stop()
    site.run(commands.repartition(summing(), 2))
    site.send(2)
    site.start_workers(1)
    site.settle(0.5)
    assert b"2" in [message.value() for message in site.cluster.read("out")]


def test_a_trimmed_repartition_topic_and_a_restore_are_no_gap():
    with closing(Site(summing(by=lambda number: "all"))) as site:
        site.work(1)
        site.run_for(31)
        [repartition] = [name for name in site.cluster.topics if name.endswith("-repartition")]
        assert site.cluster.log(repartition, 0).start_offset > 0
        site.expire()
        backup = MemoryBackup(site.cluster)
        site.work(100)
        site.stop()
        backup.restore(site.cluster)
        assert site.work(2) == 3


def test_an_aggregates_expired_outcomes_are_no_gap_unlike_its_commands(caplog):
    with started(ledger()) as story:
        outcomes, commands_log = (
            story.cluster.log(f"a-sums-{x}", 0) for x in ("outcomes", "commands")
        )
        story.stop()
        commit = story.cluster.group("a").offsets[outcomes.topic, 0]
        position = replace(
            decode_position(commit.metadata), offset=1
        )  # It stopped before the echo.
        story.cluster.commit_offsets(
            "a", [Committed(outcomes.topic, 0, 1, encode_position(position))]
        )
        outcomes.start_offset = outcomes.end_offset
        story.send(2)
        story.check(2)
        assert "were deleted" not in caplog.text
        story.stop()
        story.send(2)
        commands_log.start_offset = commands_log.end_offset
        with refused("INPUT_MISSING", "of a-sums-commands-0"):
            story.settle()


def test_a_rebuild_that_accepts_missing_input_and_its_rollback_do_not_stop(site):
    site.work(1)
    site.expire()
    site.run(commands.rebuild(site, summing(2), accepts_missing_input=True))
    assert site.work(2) == 2
    site.expire()
    site.run(commands.rollback(site, summing(), accepts_missing_input=True))
    assert site.work(4) == 5


def test_a_gap_stops_the_version_that_is_being_built_and_not_the_live_one(site):
    site.work(1)
    site.run(commands.rebuild(site, summing(2), holds=True))
    site.exits = []
    with site.frozen([one for one in site.sessions() if one.topology.app == "a.v2"]):
        site.send(2)
        site.run_for(1)
        site.expire()
    site.run_for(1)
    [error] = site.exits
    assert (error.code, "--accept-missing-input" in error.hint) == ("INPUT_MISSING", True)
    assert [one.topology.app for one in site.sessions()] == ["a"]


def test_a_gap_stops_only_the_sink_which_goes_on_once_it_is_accepted():
    app, target = summing(), PickyTarget(None)
    app.topics["in"].to(target, name="copy")
    with closing(Site(app, runs_connectors=True)) as site:
        target._simulation = site
        site.work(1)
        site.run_for(3)
        [worker] = site._workers()
        worker.connectors.hold_sinks()
        site.run_for(1)
        assert site.work(100) == 101
        site.expire()
        worker.connectors.release_sinks()
        site.send(2)
        site.run_for(3)
        [status] = worker.connectors.statuses()
        assert status.error.startswith("INPUT_MISSING: the target needs in-0 from offset 1")
        assert status.error.endswith("flowlog sink resync FILE.py copy --accept-gap")
        assert (target.values, site.cluster.read("out")[-1].value()) == ([1], b"103")
        site.run(commands.resync_sink(app, "copy", accepts_gap=True))
        site.run_for(15)
        assert target.values == [1, 2]


@pytest.mark.parametrize(
    ("offset", "known_start", "start", "first_missing"),
    [
        (5, 0, 5, None),
        (5, 0, 6, 5),
        (0, 7, 7, None),
        (0, 7, 8, 7),
        pytest.param(0, START_UNKNOWN, 9, None, id="0.6.0 has read nothing"),
        pytest.param(5, START_UNKNOWN, 9, None, id="0.6.0 may be before markers"),
        pytest.param(5, START_UNKNOWN, 10, 5, id="0.6.0 has missed records"),
    ],
)
def test_a_gap_is_a_log_start_beyond_the_position(offset, known_start, start, first_missing):
    gap = gap_after(TaskPosition(offset=offset, log_start=known_start), PART, start)
    assert gap == (first_missing and Gap(PART, first_missing, start))
