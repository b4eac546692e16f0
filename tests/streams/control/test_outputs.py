"""What a switch corrects in the outputs of tables, and when an output that comes back is refused."""

import dataclasses

import pytest
from msgspec.structs import replace

import flowlog as fl
from flowlog.streams.control.checks.returned_sinks import lacks_output, returned_sinks
from flowlog.streams.control.commands.reset_sinks import sinks_to_clear
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.connector_log import ConnectorLog, SinkMoved
from flowlog.streams.control.logs.resync import request_resyncs
from flowlog.streams.control.planning import corrections
from flowlog.streams.control.planning.change_survey import live_inventory
from flowlog.streams.errors import StateError
from flowlog.streams.stored.positions import ResyncProgress
from flowlog.streams.stored.resyncs import EarlierTable, Resync
from flowlog.streams.stored.versions import PreviousVersion, Versions
from flowlog.streams.topology.identity.definition import StoreDefinition, define
from tests.streams.control.apps import built
from tests.streams.control.bench import Bench
from tests.streams.simulation.shop import Target

SINK, CHANGELOG = "app-copy-sink", "app-t-changelog"
TEN, TWENTY = (fl.tumbling(size, grace=0, retention=100) for size in (10, 20))


def table(version=1, *, to=("out",), is_derived=False, limit=0, **options):
    """The table `t`; `to` has the names of topics, and "copy" for a sink."""

    def add(app, numbers):
        some = numbers.filter((lambda x: x > 0, lambda x: x > 1)[limit], name="some")
        found = some.count(name="counts" if is_derived else "t", **options)
        found = found.to_table(name="t") if is_derived else found
        for name in to:
            found.to(Target(None), name=name) if name == "copy" else found.to(name)

    return built(add, version=version)


def after(*apps, **position):
    admin = Bench()
    for app in apps:
        admin.run(app, **position)
    return admin, live_inventory(admin, "app", 1)


CLOSING = {"window": TEN, "emit": "close"}
SESSION, SLIDING = {"window": fl.session(10)}, {"window": fl.sliding(10)}
DERIVED = {"window": TEN, "is_derived": True}


@pytest.mark.parametrize(
    ("old", "new", "earlier", "gap"),
    [
        ({}, {}, EarlierTable(CHANGELOG, "keyed"), ""),
        ({"window": TEN}, {"window": TEN}, EarlierTable(CHANGELOG, "grid"), "old values"),
        (SESSION, SESSION, EarlierTable(CHANGELOG, "session"), "old values"),
        (SLIDING, {"window": TEN}, EarlierTable(CHANGELOG, "sliding", False, True), "old size"),
        (CLOSING, CLOSING, EarlierTable(CHANGELOG, "grid", closed_at_ms={0: 7}), "old values"),
        ({"window": TEN}, CLOSING, EarlierTable(CHANGELOG, "grid", False), "old values"),
        (DERIVED, DERIVED, ..., "old values"),
        (DERIVED, {**DERIVED, "window": TWENTY}, ..., "old size"),
        ({}, {"window": TEN}, None, "another kind of keys"),
        (SESSION, {"window": TEN}, None, "another kind of keys"),
    ],
)
def test_how_the_rows_of_an_output_are_corrected(old, new, earlier, gap):
    (_, live), topology = after(table(**old), stream_time_ms=7), table(2, **new).topology()
    [found] = corrections.plan_corrections(topology, live)
    assert earlier is ... or found == Resync("t", ("out",), earlier)
    gaps = [gap in one for one in corrections.correction_gaps(topology, live, ())]
    assert gaps == [True] * bool(gap)
    kept = list(corrections.correction_gaps(topology, live, ["t"]))
    assert bool(kept) is (gap not in ("", "old values"))


def test_a_new_output_gets_all_rows_and_a_table_that_returns_is_not_compared():
    topology = table(2, to=("out", "new")).topology()
    found = corrections.plan_corrections(topology, after(table())[1])
    assert [(one.topics, bool(one.earlier)) for one in found] == [
        (("out",), True),
        (("new",), False),
    ]
    without = built(lambda app, x: x.count(name="other"))
    _, live = after(table(window=TEN), table(), without)
    [found] = corrections.plan_corrections(table(2).topology(), live)
    assert found.topics == ("out",)
    assert [*corrections.correction_gaps(table(2, window=TEN).topology(), live, ())] == []
    admin, _ = after(without)
    admin.cluster.create_topic(CHANGELOG, 1)
    live = live_inventory(admin, "app", 1)
    assert corrections.plan_corrections(table(2).topology(), live) == [Resync("t", ("out",))]


@pytest.mark.parametrize("is_derived", [False, True])
@pytest.mark.parametrize(
    ("start_ms", "is_trimmed", "has_expired"),
    [(100, False, True), (120, False, False), (120, True, True), (None, False, False)],
)
def test_a_target_with_expired_windows_is_not_mixed_with_other_ones(
    start_ms, is_trimmed, has_expired, is_derived
):
    options = {"to": ["copy"], "window": TEN, "is_derived": is_derived}
    admin, live = after(table(**options), stream_time_ms=200)
    live.positions["in", 1] = replace(live.positions["in", 0], stream_time_ms=0)
    if start_ms:
        admin.write(SINK, None, *(b"k" + ms.to_bytes(8) for ms in (start_ms, 180)))
    admin.trim(SINK, int(is_trimmed))
    same, resized, edited = (
        table(2, **options | x).topology() for x in ({}, {"window": TWENTY}, {"limit": 1})
    )
    corrections.refuse_stale_rows(admin, edited, live)
    corrections.refuse_stale_windows(admin, same, live, ())
    corrections.refuse_stale_windows(admin, edited, live, ["t", "counts"])
    for check, reason in [
        (lambda: corrections.refuse_stale_rows(admin, resized, live), "windows of the old size"),
        (lambda: corrections.refuse_stale_windows(admin, edited, live, ()), "the earlier code"),
    ]:
        if has_expired:
            with pytest.raises(StateError, match=reason):
                check()
        else:
            check()


def test_a_target_with_rows_is_not_given_another_kind_of_keys():
    (admin, live), topology = (
        after(table(to=["copy"])),
        table(2, to=["copy"], window=TEN).topology(),
    )
    corrections.refuse_stale_rows(admin, topology, live)
    admin.write(SINK, b"k")
    corrections.refuse_stale_windows(admin, table(2, to=["copy"], limit=1).topology(), live, ())
    with pytest.raises(StateError, match="old kind of keys"):
        corrections.refuse_stale_rows(admin, topology, live)


@pytest.mark.parametrize(
    ("version", "window", "move", "asked", "is_refused"),
    [
        (1, None, None, SINK, True),
        (1, None, (1, 1), SINK, False),
        (1, None, (1, 1), "other", True),
        (1, None, (1, 1), "taken", True),
        (1, None, (1, 0), SINK, True),
        (1, None, (0, 1), SINK, True),
        (1, TEN, (1, 0), SINK, False),
        (2, None, (1, 1), "other", False),
        (2, None, None, SINK, True),
    ],
)
def test_a_sink_that_comes_back_needs_an_empty_target_and_all_rows(
    version, window, move, asked, is_refused
):
    admin, live = after(table(to=["copy"], window=window), table(to=[], window=window))
    topology = table(version, to=["copy"], window=window).topology()
    assert [*returned_sinks(admin, topology, live)] == []
    admin.write(SINK, b"k")
    if move:
        ConnectorLog(admin, "app").append(
            SinkMoved(SINK, "", {0: move[0]}, "copy", 1, {0: move[1]}, {})
        )
    [request] = request_resyncs(admin, "app", [Resync("t", (asked.replace("taken", SINK),))], "id")
    if asked == "taken":
        last = replace(live.positions["in", 0], resync=ResyncProgress(request.number))
        live.positions["in", 1] = last
    hints = [
        one.hint.startswith("stop the workers") for one in returned_sinks(admin, topology, live)
    ]
    assert hints == [version == 1] * is_refused


@pytest.mark.parametrize(
    ("history", "version", "count"),
    [
        ("out -", 1, 1),
        ("out -", 2, 2),
        ("- -", 1, 0),
        ("out out", 1, 0),
        ("- out", 1, 0),
        ("previous -", 1, 1),
    ],
)
def test_a_topic_that_comes_back_is_refused_for_the_rows_that_would_stay(history, version, count):
    admin, live = after(*(table(to=["out"] * (one == "out")) for one in history.split()))
    if "previous" in history:
        admin.run(table(3))
        VersionLog(admin, "app").append(Versions(1, previous=PreviousVersion(3, 9, ())))
    admin.write("out", b"kept", b"stale")
    admin.write(CHANGELOG, b"kept", b"new", value=b"2")
    live = live_inventory(admin, "app", 1)
    found = list(returned_sinks(admin, table(version).topology(), live))
    assert [f"has {count} row" in str(one) for one in found] == [True] * bool(count)
    assert all(("--accept-stale-rows" in one.hint) is (version == 2) for one in found)


def test_a_definition_that_names_no_outputs_may_have_any():
    assert not lacks_output([StoreDefinition(outputs=()), StoreDefinition()], "out")


def test_the_changelog_of_a_join_by_foreign_key_has_its_own_layout():
    def add(app, numbers):
        @app.join(app.table(numbers), app.table("names", key=str, value=int), fk=str)
        def joined(number: int, other: int) -> int:
            return number

        numbers = app.topic("more", value=int)
        for name in "plain", "plain-subscriptions":
            numbers.count(name=name)

    definition = define(built(add).topology(), {})
    layouts = [corrections.row_layout(name, definition) for name in ("joined", "plain", "names")]
    assert layouts == ["foreign key", "keyed", "keyed"]


def test_a_reset_clears_the_sinks_of_the_code_that_has_committed():
    admin, _ = after(table(to=["copy"]))
    commits = dict(admin.cluster.group("app").offsets)
    admin.run(table(to=["out"]))
    for offsets, names in (
        (dict(admin.cluster.group("app").offsets), []),
        (commits, ["copy"]),
        ({}, []),
    ):
        admin.cluster.group("app").offsets = offsets
        live = live_inventory(admin, "app", 1)
        assert [one.name for one in sinks_to_clear(live, live.definitions, None)] == names
    admin.cluster.group("app").offsets = commits
    live = live_inventory(admin, "app", 1)
    early = [
        replace(one, stores={"t": replace(one.stores["t"], outputs=None)})
        for one in live.definitions
    ]
    assert len([*sinks_to_clear(live, early, table(to=["copy", "out"]).topology())]) == 1
    for topic in SINK, CHANGELOG:
        counts = {name: 1 for name in live.partition_counts if name != topic}
        assert [
            *sinks_to_clear(
                dataclasses.replace(live, partition_counts=counts), live.definitions, None
            )
        ] == []
