"""What the versions of an app may do, and when one takes over: the decisions, without a cluster."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock, patch

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.rebuild.handover import (
    ProgressPair,
    VersionProgress,
    next_step,
    timed_topics,
)
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.planning.rebuild_plan import RebuildPlan, refuse
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Polled
from flowlog.streams.runtime.version_guard import HeldBack, VersionGuard
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.stored.versions import VersionRole, Versions, role_of
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport

ORDERS, OWN_1, OWN_2 = (Partition(name, 0) for name in ("orders", "own", "own.v2"))


def test_of_two_entries_with_one_number_the_first_counts_for_every_reader() -> None:
    begun = Versions().then(next=2, step="building")
    entries = [begun, begun.then(step="stopping"), begun.then(next=0, step="")]
    versions = Versions()
    for entry in [*entries, *entries]:
        versions = versions.take(entry)
    assert versions == entries[1]


@pytest.mark.parametrize(
    ("step", "live", "new"),
    [
        ("building", VersionRole(), VersionRole(False, frozenset({"orders"}))),
        ("stopping", VersionRole(drain_request=1), VersionRole(False, frozenset({"orders"}))),
        (
            "handover",
            VersionRole(drain_request=1),
            VersionRole(False, frozenset({"orders"}), drain_request=1),
        ),
    ],
)
def test_only_the_live_version_writes_and_both_stop_for_the_handover(
    step: Any, live: VersionRole, new: VersionRole
) -> None:
    versions = Versions(number=1, next=2, step=step, followed=("orders",))
    assert role_of("shop", 1, versions) == live
    assert role_of("shop", 2, versions) == new


@pytest.mark.parametrize(
    ("version", "versions", "code"),
    [
        (1, Versions(number=9, live=2), "APP_REPLACED"),
        (2, Versions(), "APP_NOT_REBUILT"),
        (3, Versions(number=3, next=2, step="building"), "APP_NOT_REBUILT"),
    ],
)
def test_a_version_that_is_neither_live_nor_built_does_not_work(
    version: int, versions: Versions, code: str
) -> None:
    with pytest.raises(StateError) as caught:
        role_of("shop", version, versions)
    assert caught.value.code == code


@dataclass
class Message:
    at: int

    def offset(self) -> int:
        return self.at


ORDERS_0 = "orders", 0


@given(
    st.lists(st.tuples(st.integers(0, 5), st.integers(0, 8)), max_size=20),
    st.lists(st.integers(1, 3), max_size=60),
)
def test_messages_come_out_once_in_order_and_never_beyond_the_limit(
    turns: list[tuple[int, int]], gaps: list[int]
) -> None:
    """Whatever comes at a time, however far the limit moves, with holes between the offsets."""
    offsets = [sum(gaps[:n]) for n in range(len(gaps))]
    end_offset = sum(gaps) + 1
    held, left, out = HeldBack(), list(offsets), list[int]()

    def admit(count: int, limit: int | None) -> dict[Any, int]:
        nonlocal left
        batch, left = left[:count], left[count:]
        polled = Polled({ORDERS_0: [Message(at) for at in batch]} if batch else {})
        if batch and not left:  # it is said only once
            polled.ends[ORDERS_0] = end_offset
        admitted = held.admit(polled, lambda part: limit, lambda part: True)
        out.extend(message.at for message in admitted.batches.get(ORDERS_0, []))
        return admitted.ends

    limit = 0
    for count, more in turns:
        limit += more
        ends = admit(count, limit)
        come = offsets[: len(offsets) - len(left)]
        assert out == [at for at in come if at < limit]
        if len(out) < len(come):
            assert ends == {ORDERS_0: come[len(out)]}
    is_waiting = ORDERS_0 in held or left
    ends = admit(len(left), None)
    assert out == offsets
    assert ends == ({ORDERS_0: end_offset} if is_waiting else {})


def version(
    orders: int, own: Partition, read: int, *, end: int = 100, done: int = 0, time_ms: int = 5
) -> VersionProgress:
    """Up to where a version has read the orders and its own topic, which ends at 50."""
    return VersionProgress(
        offsets={ORDERS: orders, own: read},
        finished={ORDERS: done, own: done},
        times={ORDERS: 9, own: time_ms},
        ends={ORDERS: end, own: 50},
        own=frozenset({own.topic}),
    )


BEFORE = ProgressPair(version(90, OWN_1, 50), version(0, OWN_2, 0))


@pytest.mark.parametrize(
    ("step", "live", "new", "then"),
    [
        pytest.param("building", (100, 50, 0), (89, 50, 0), None, id="the new one is behind"),
        pytest.param("building", (99, 50, 0), (90, 50, 0), None, id="the old one has a backlog"),
        pytest.param("building", (100, 50, 0), (90, 49, 0), None, id="records on their way"),
        pytest.param("building", (100, 50, 0), (90, 50, 0), "stopping", id="caught up"),
        pytest.param("stopping", (110, 50, 6), (90, 50, 0), None, id="asked earlier"),
        pytest.param("stopping", (110, 49, 7), (90, 50, 0), None, id="the old one's records"),
        pytest.param("stopping", (110, 50, 7), (90, 50, 0), "handover", id="the old one is done"),
        pytest.param("handover", (110, 50, 7), (109, 50, 7), None, id="not at the same offset"),
        pytest.param("handover", (110, 50, 7), (110, 49, 7), None, id="the new one's records"),
        pytest.param("handover", (110, 50, 0), (110, 50, 7), None, id="the old one works again"),
        pytest.param("handover", (110, 50, 7), (110, 50, 7), "", id="live"),
    ],
)
def test_a_step_waits_for_all_that_was_begun(
    step: Any, live: tuple[int, int, int], new: tuple[int, int, int], then: str | None
) -> None:
    versions = Versions(number=7, next=2, step=step, followed=("orders",))
    now = ProgressPair(
        version(live[0], OWN_1, live[1], done=live[2]),
        version(new[0], OWN_2, new[1], done=new[2]),
    )
    assert next_step(versions, BEFORE, now, {}) == then


def test_the_new_version_waits_until_both_have_closed_the_same_windows() -> None:
    app = fl.App("own", version=2)
    app.topic("orders", value=int).count(name="all", window=fl.tumbling("1m"))
    app.table(app.topic("clicks", value=int), agg=fl.agg(n=fl.count()), name="recent", ttl="1h")
    app.topic("users", value=int).count(name="users-seen")
    timed = timed_topics(app.topology(), "own")
    assert timed == {"orders": "orders", "clicks": "clicks"}
    timed["own.v2"] = "own"
    versions = Versions(number=7, next=2, step="handover", followed=("orders",))
    live = version(110, OWN_1, 50, done=7)
    for time_ms, then in ((4, None), (5, ""), (6, None)):
        new = version(110, OWN_2, 50, done=7, time_ms=time_ms)
        assert next_step(versions, BEFORE, ProgressPair(live, new), timed) == then


@pytest.mark.parametrize("step", ["building", "stopping", "handover"])
def test_nothing_happens_while_the_live_version_shares_its_partitions_out(step: Any) -> None:
    versions = Versions(number=7, next=2, step=step, followed=("orders",))
    now = ProgressPair(VersionProgress(), version(110, OWN_2, 50, done=7))
    assert next_step(versions, BEFORE, now, {}) is None


def test_apps_that_cannot_be_handed_over_exactly_are_refused() -> None:
    app = fl.App("shop", version=2)
    orders = app.topic("orders", value=int)
    orders.count(name="fine")
    refuse(app.topology())
    orders.count(name="idle", window=fl.tumbling("1m"), emit="close", idle_close="5s")
    with pytest.raises(StateError, match="idle has idle_close"):
        refuse(app.topology())

    app = fl.App("shop", version=2)

    @app.stream(app.topic("orders", value=int), to="doubled")
    def double(order: int) -> int:
        return 2 * order

    app.topics["doubled"].count(name="many")
    with pytest.raises(StateError, match="reads topic doubled and writes it too"):
        refuse(app.topology())


def test_a_version_has_topics_of_its_own() -> None:
    def internal(version: int) -> set[str]:
        app = fl.App("shop", version=version)
        app.topic("orders", value=int).count(name="all")
        return {topic.name for topic in app.topology().internal_topics}

    assert internal(1) == {"shop-all-changelog"}
    assert internal(2) == {"shop.v2-all-changelog"}
    for name, number in (("shop.v2", 1), ("shop", 0)):
        with pytest.raises(ConfigError):
            fl.App(name, version=number)


def test_entries_are_read_as_they_were_written() -> None:
    entry = Versions(number=3, live=2, replaced=1, leftover=("shop-all-changelog",))
    assert msgspec.json.decode(msgspec.json.encode(entry), type=Versions) == entry


def test_a_table_is_not_loaded_before_the_live_versions_offset_is_known() -> None:
    app = fl.App("shop", version=2)
    app.table("orders", value=int)
    guard = VersionGuard(MemoryTransport(MemoryCluster()), Mock(), app.topology())
    guard._role, guard._follower = VersionRole(False, frozenset({"orders"})), Mock()
    polled = Polled({ORDERS_0: [Message(at) for at in range(3)]}, {ORDERS_0: 3})
    assert guard.admit(polled, bool).ends == {}
    for loading, ends in (("orders",), {}), ((), {ORDERS_0: 2}):
        metadata = encode_position(TaskPosition(loading=loading))
        entry = Mock(topic="orders", partition=0, offset=2, error=None, metadata=metadata)
        guard._follower.commits.return_value, guard._next_follow_s = [entry], 0
        guard._follow()
        assert guard.admit(Polled(), bool).ends == ends


def test_the_live_version_finishes_with_what_was_written_when_it_was_asked() -> None:
    app = fl.App("shop")
    app.table("orders", value=int)
    ends = Mock(side_effect=lambda parts: dict.fromkeys(parts, 2))
    guard = VersionGuard(MemoryTransport(MemoryCluster()), Mock(end_offsets=ends), app.topology())
    guard.running_parts = lambda: [ORDERS_0]
    guard._log = Mock(versions=Versions(live=1).then(next=2, step="stopping"))
    guard.poll()
    polled = Polled({ORDERS_0: [Message(at) for at in range(3)]})
    assert guard.admit(polled, bool).ends == {ORDERS_0: 2}
    guard._log.versions = guard._log.versions.then(step="handover")
    guard.poll()
    assert (ends.call_count, guard.limit(ORDERS_0), guard.limit(("orders", 1))) == (1, 2, 0)
    guard.forget([ORDERS_0])
    assert guard.limit(ORDERS_0) == 0, "another worker may have reported the task as finished"


@pytest.mark.parametrize("version", [2, 3])
def test_a_plan_is_refused_if_another_version_became_live_meanwhile(version: int) -> None:
    app = fl.App("shop", version=version)
    app.table("orders", value=int)
    rebuild = Rebuild(Mock(), app.topology(), Mock(), print)
    versions = Versions(number=5, live=2)
    log = rebuild._log = Mock(versions=versions, refresh=lambda: versions)
    with patch.object(rebuild, "_delete") as delete, pytest.raises(StateError) as refusal:
        rebuild._begin(RebuildPlan("shop", 1, version, ("orders",), (), (), (), ()))
    assert (refusal.value.code, delete.called, log.propose.called) == (
        "REBUILD_OVERTAKEN",
        False,
        False,
    )
