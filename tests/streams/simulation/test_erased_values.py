"""A week after `forget`, the app's own topics have none of the key's values, and all of other keys'."""

from contextlib import closing, contextmanager
from dataclasses import dataclass

import msgspec
import pytest

import flowlog as fl
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.control.commands.forget import rewriting
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.ports import EXPIRED_WRITER
from flowlog.streams.stored.dead_letters import Entry, ReplayLog
from flowlog.streams.stored.moved_records import as_first_written, each_once, headers_of_copy
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation import commands
from tests.streams.simulation.test_changes import ListSink
from tests.streams.simulation.test_resync import CALM

DAY_MS = 86_400_000
HOUR_MS = 3_600_000
LAG = "max.compaction.lag.ms"


@dataclass
class Visit:
    address: str


def shop(failing, *, version=1, letters=None, late_sink=None):
    """A visit fails if its address ends with one of `failing`."""
    app = fl.App("shop", version=version, partitions=1, on_error=fl.dlq(letters))
    visits = app.topic("visits", key=str, value=Visit)

    if late_sink is not None:
        app.topic("late", key=str, value=Visit).to(late_sink, name="archive")

    @app.table(visits)
    def homes(known: list[str], visit: Visit) -> list[str]:
        if visit.address.endswith(tuple(failing)):
            raise ValueError(f"no such place: {visit.address}")
        return [*known, visit.address]

    visits.count(name="hourly", window=fl.tumbling("1h", grace="0s"), late="late")
    return app


class Site:
    """The shop on one simulated worker. Each of Ada's addresses has "Elm" in it."""

    def __init__(self, simulation, failing):
        self.simulation = simulation
        self.cluster, self.admin = simulation.cluster, simulation.admin
        self.failing = failing
        self.app = shop(failing)

    def visit(self, key, address, *, is_late=False):
        time_ms = self.admin.clock.now_ms() - (9 * HOUR_MS if is_late else 0)
        value = msgspec.json.encode(Visit(address))
        self.simulation.write("visits", (key.encode(), value, time_ms, None, None))
        self.simulation.settle()

    def letters(self):
        return AppLetters(self.admin, "shop", None)

    def replay(self, *keys):
        store = self.letters()
        store.ask([one for one in store.read() if one.key in keys], "waiting")

    def forget(self, key="ada"):
        self.simulation.finish(self.simulation.command(commands.forget(self.app, key)))

    def pass_week(self):
        self.simulation.stop_workers()
        self.cluster.clock.advance(7 * 86_400)
        self.cluster.clean_topics()

    def topics_with(self, text):
        """The topics, other than the input, that have these bytes anywhere in a record."""
        return {
            topic
            for topic in self.cluster.topics.keys() - {"visits"}
            for message in self.cluster.read(topic)
            if text in repr((message.key(), message.value(), message.headers()))
        }

    def homes(self):
        rows = self.cluster.read("shop-homes-changelog")
        last = {row.key(): row.value() for row in rows if row.key() in (b"ada", b"bob")}
        return {key: msgspec.json.decode(value) for key, value in last.items() if value}


@pytest.fixture
def site():
    failing = {"1", "2"}
    with closing(WorkerSimulation(shop(failing), 0, faults=CALM)) as simulation:
        simulation.start_workers(1)
        site = Site(simulation, failing)
        for key, street in ("bob", "Oak"), ("ada", "Elm"):
            for number in range(3):
                site.visit(key, f"{street} {number}")
            site.visit(key, f"{street} 3", is_late=True)
        yield site


def places(letters):
    return [(one.id, one.identity, one.state, one.value, one.headers) for one in letters]


def test_after_a_week_no_quiet_or_held_topic_has_the_keys_values(site):
    site.failing.discard("1")
    site.replay(b"ada")  # One letter is replayed, and the other fails again.
    site.simulation.settle()
    own = {"shop-homes-changelog", "shop-dlq", "shop-dlq-replays", "late"}
    assert site.topics_with("Elm") == own
    site.admin.set_held_topics("away", own)
    site.forget()
    site.pass_week()
    assert site.topics_with("Elm") == set()
    assert site.topics_with("Oak") == own - {"shop-dlq-replays"}


@pytest.mark.thorough
def test_other_keys_letters_keep_their_ids_and_states_and_are_replayed_once(site):
    store = site.letters()
    store.ask(store.read()[:1], "dropped")
    before = places(one for one in store.read() if one.key == b"bob")
    site.forget()
    assert places(site.letters().read()) == before
    site.failing.clear()
    for _ in range(2):
        site.replay(b"bob")
        site.simulation.settle()
    assert site.homes() == {b"bob": ["Oak 0", "Oak 3", "Oak 2"]}


@pytest.mark.thorough
def test_a_replay_that_waits_during_the_rewrite_is_carried_out(site):
    site.simulation.stop_workers()
    site.replay(b"ada", b"bob")
    command = site.simulation.command(commands.forget(site.app, "ada"))
    site.simulation.run_for(10)
    assert site.topics_with("Elm") == {"shop-homes-changelog"}  # It needs no worker for the others.
    site.failing.clear()
    site.simulation.start_workers(1)
    site.simulation.finish(command)
    site.simulation.settle()
    assert site.homes() == {b"bob": ["Oak 0", "Oak 3", "Oak 1", "Oak 2"]}


@pytest.mark.thorough
def test_a_copy_goes_from_the_replay_log_even_if_its_letter_has_expired(site):
    site.simulation.stop_workers()
    site.replay(b"ada")
    site.admin.delete_records(site.admin.end_offsets([Partition("shop-dlq", 0)]))
    site.simulation.start_workers(1)
    site.forget()
    assert "shop-dlq-replays" not in site.topics_with("Elm")


@pytest.mark.thorough
def test_the_keys_later_letters_and_late_records_outlast_the_next_erasure(site):
    site.forget()
    site.visit("ada", "Ash 1")
    site.visit("ada", "Ash 3", is_late=True)
    store = site.letters()
    store.ask([one for one in store.read() if one.key == b"ada"], "dropped")
    site.forget("bob")
    assert site.topics_with("Ash") == {"shop-homes-changelog", "shop-dlq", "late"}
    assert site.topics_with("Oak") == {"shop-homes-changelog"}


@pytest.mark.thorough
def test_topics_without_the_key_are_not_rewritten(site):
    parts = site.admin.partitions(["shop-dlq", "late"])
    before = site.admin.offset_ranges(parts)
    site.forget("eve")
    assert site.admin.offset_ranges(parts) == before


@pytest.mark.thorough
def test_a_command_that_dies_before_the_trim_doubles_no_record(site, monkeypatch):
    def trim_or_die(admin, before):
        if any(offset and part.topic == "late" for part, offset in before.items()):
            raise ClientError("the command dies", code="KILLED")
        trim(admin, before)

    trim = MemoryAdmin.delete_records
    monkeypatch.setattr(MemoryAdmin, "delete_records", trim_or_die)
    with pytest.raises(ClientError, match="dies"):
        site.forget()
    monkeypatch.undo()
    site.forget()
    assert [message.key() for message in site.cluster.read("late")] == [b"bob"]
    assert site.cluster.settings["late"]["segment.ms"] == str(7 * DAY_MS)


@pytest.mark.thorough
def test_a_command_removes_a_key_that_it_has_copied_while_another_erased_it(site, monkeypatch):
    @contextmanager
    def transaction_after_other_command(admin, app):
        with transaction(admin, app) as opened:
            commit = opened.commit

            def commit_late(offsets):
                monkeypatch.undo()
                commands.forget(site.app, "bob")(admin)
                commit(offsets)

            opened.commit = commit_late
            yield opened

    transaction = rewriting._transaction
    monkeypatch.setattr(rewriting, "_transaction", transaction_after_other_command)
    site.forget()
    assert site.topics_with("Elm") | site.topics_with("Oak") == {"shop-homes-changelog"}


@pytest.mark.thorough
def test_the_letters_that_a_rebuild_has_held_go_too_and_the_next_rebuild_passes(site):
    def rebuild(version):
        site.app = shop(site.failing, version=version)
        command = commands.rebuild(site.simulation, site.app)
        site.simulation.finish(site.simulation.command(command))
        site.simulation.settle()

    rebuild(2)
    assert "shop.v2-flowlog-failures-changelog" in site.topics_with("Elm")
    site.forget()
    rebuild(3)
    site.pass_week()
    assert site.topics_with("Elm") == set()
    assert [one.key for one in site.letters().read() if not one.is_settled] == [b"bob"] * 2


@pytest.mark.thorough
def test_a_worker_limits_the_lag_of_an_app_that_has_had_an_erasure(site):
    settings = site.cluster.settings
    assert LAG not in settings["shop-homes-changelog"]
    site.forget()
    site.simulation.stop_workers()
    del site.cluster.settings["shop-homes-changelog"][LAG]
    site.simulation.start_workers(1)
    site.simulation.settle()
    assert site.cluster.settings["shop-homes-changelog"][LAG] == str(5 * DAY_MS)


@pytest.mark.thorough
def test_a_reader_of_the_replay_log_that_the_trim_overtakes_ends_with_the_same_states(site):
    site.replay(b"bob")
    site.simulation.settle()
    with closing(LetterLog(site.admin, "shop")) as log:
        log.read()
        site.replay(b"ada")
        site.simulation.settle()
        before = places(one for one in site.letters().read() if one.key == b"bob")
        site.forget()
        letters = map(log.read().replays.applied_to, site.letters().read())
        assert places(letters) == before


def test_copies_behind_newer_entries_count_in_their_first_order():
    record = ReceivedRecord("shop-dlq", 0, 0, 0, b"k", b"v")
    asked, refused = Entry("waiting", "a", record), Entry("refused", "a", request=0)
    log = ReplayLog()
    for offset, entry in (9, asked), (0, asked), (1, refused), (0, asked):
        log.take(offset, entry)
    assert log.waiting["a"][0] == 9
    log = ReplayLog()
    for offset, entry in (9, Entry("replayed", "a", request=0)), (0, asked):
        log.take(offset, entry)
    assert not log.waiting


def test_only_a_last_header_marks_a_copy():
    first = ReceivedRecord("shop-dlq", 0, 3, 1_000, b"k", b"v", (("trace", b"t"),))
    copy = ReceivedRecord("shop-dlq", 0, 8, 2_000, b"k", b"v", headers_of_copy(first))
    assert list(each_once([first, copy])) == list(each_once([copy])) == [first]
    failed_again = ReceivedRecord("shop-dlq", 0, 9, 0, b"k", b"v", (*copy.headers, ("step", b"s")))
    assert as_first_written(failed_again) is failed_again


# What the plan says


def remains(t, topic, action="remains"):
    return next(one.detail for one in t.forget("ada") if (one.action, one.name) == (action, topic))


@contextmanager
def late_and_failed(app):
    with app.test() as t:
        for key in "bob", "ada":
            t.send("visits", Visit("Elm 0"), key=key, timestamp=9 * HOUR_MS)
            t.send("visits", Visit("Elm 1"), key=key, timestamp=1)
        yield t


def keys_in(t, topic):
    return [message.key() for message in t._worker.cluster.read(topic)]


@pytest.mark.parametrize("topic", ["late", "errors"])
@pytest.mark.thorough
def test_a_named_topic_that_only_the_app_writes_is_rewritten(topic):
    with late_and_failed(shop({"1"}, letters="errors")) as t:
        t._worker.admin.set_offsets("viewer", {Partition(topic, 0): 1}, {})
        t._worker.cluster.log(topic, 0).writers.add(EXPIRED_WRITER)
        for _ in range(2):
            assert remains(t, topic, "remove").startswith("the key's records")
        assert keys_in(t, topic) == [b"bob"]


@pytest.mark.parametrize("topic", ["late", "errors"])
@pytest.mark.parametrize("cause", ["other programs", "billing.file-sink", "compacted", NOT_ALLOWED])
@pytest.mark.thorough
def test_the_plan_says_why_a_topic_stays_as_it_is(topic, cause, monkeypatch):
    def refuse(admin, before):
        raise ClientError("refused", code=NOT_ALLOWED)

    with late_and_failed(shop({"1"}, letters="errors")) as t:
        admin = t._worker.admin
        if cause == "other programs":
            admin.append(topic, [(b"eve", b"{}", 1, None, None)])
        elif cause == "compacted":
            admin.alter_topic(topic, {"cleanup.policy": "compact"})
        elif cause == NOT_ALLOWED:
            monkeypatch.setattr(MemoryAdmin, "delete_records", refuse)
        else:
            admin.set_offsets(cause, {Partition(topic, 0): 0}, {})
        before = keys_in(t, topic)
        assert cause in remains(t, topic).partition("leaves the topic as it is")[2]
        assert keys_in(t, topic) == before


@pytest.mark.thorough
def test_a_sink_of_the_late_records_gets_no_record_twice():
    with late_and_failed(shop({"1"}, late_sink=ListSink())) as t:
        assert "sinks of the app use it" in remains(t, "late")
        assert keys_in(t, "late") == [b"bob", b"ada"]


@pytest.mark.parametrize(
    ("own", "default", "lag_days", "text"),
    [
        ({}, {}, 5, "(due within 5d)"),
        ({}, {LAG: str(DAY_MS)}, 1, "(due within 1d)"),
        ({}, {LAG: str(28 * DAY_MS)}, 5, "(due within 5d)"),
        ({LAG: str(28 * DAY_MS)}, {}, 28, "that you have set"),
        ({"min.compaction.lag.ms": str(28 * DAY_MS)}, {}, 0, "that you have set"),
    ],
)
@pytest.mark.thorough
def test_a_changelog_keeps_a_lag_that_is_shorter_or_its_own(own, default, lag_days, text):
    with shop(()).test() as t:
        admin, topic = t._worker.admin, "shop-homes-changelog"
        t._worker.cluster.defaults = t._worker.cluster.defaults | default
        admin.alter_topic(topic, own)
        assert remains(t, topic).endswith(text)
        assert int(admin.topic_settings(topic).get(LAG, 0)) == lag_days * DAY_MS


# Outputs


def copying(kind):
    app = fl.App("shop", partitions=2)
    visits = app.topic("visits", key=str, value=Visit)
    partitioner = (lambda key, value, count: 1) if kind == "partitioner" else None
    out = app.topic("out", key=str, value=Visit, partitioner=partitioner)
    if kind == "sent":

        @app.stream(visits)
        def send(visit: Visit, ctx: fl.Ctx) -> None:
            ctx.send(out, visit, key="all")

    elif kind == "other key":
        visits.by(lambda visit: "all", key=str, name="together").to(out)
    elif kind == "keyed again":
        together = visits.by(lambda visit: "all", key=str, name="all").repartition(name="together")
        owner = {"Elm": "ada", "Ash": "ada", "Oak": "bob"}
        together.by(lambda visit: owner[visit.address], key=str, name="apart").to(out)
    else:
        visits.filter(lambda visit: bool(visit.address), name="valid").to(out)
    return app


@pytest.mark.parametrize("kind", ["plain", "partitioner", "sent", "other key", "keyed again"])
@pytest.mark.thorough
def test_a_reset_writes_only_the_keys_new_records_to_an_output(kind):
    app = copying(kind)
    with closing(WorkerSimulation(app, 0, faults=CALM)) as simulation:

        def visit(key, address):
            simulation.write("visits", (key, msgspec.json.encode(Visit(address)), 1, None, None))
            simulation.settle()

        def addresses():
            messages = simulation.cluster.read("out")
            return sorted(msgspec.json.decode(one.value())["address"] for one in messages)

        simulation.start_workers(1)
        visit(b"ada", "Elm")
        visit(b"bob", "Oak")
        simulation.finish(simulation.command(commands.forget(app, "ada")))
        visit(b"ada", "Ash")
        assert addresses() == ["Ash", "Elm", "Oak"]
        simulation.stop_workers()
        simulation.run_for(6)
        simulation.finish(simulation.command(commands.reset(app)))
        simulation.start_workers(1)
        simulation.settle()
        assert addresses() == ["Ash", "Ash", "Elm", "Oak", "Oak"]


def test_an_output_with_other_keys_than_the_chosen_tables_gets_all_results():
    app = fl.App("shop")
    visits = app.topic("visits", key=str, value=Visit)
    visits.by(lambda visit: visit.address, key=str, name="by-address").count(name="crowds")
    visits.to("out")
    with app.test() as t:
        with t.backlog():
            t.send(visits, Visit("7"), key="7")
            plan = t.forget("7", tables=["crowds"])
        assert [one.action for one in plan if one.kind == "output"] == ["keep"]
        assert [one.key for one in t.read("out")] == ["7"]
