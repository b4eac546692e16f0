"""A new kind of step needs only its node, its operator and its API method. These are outside flowlog."""

from collections.abc import Iterator
from dataclasses import dataclass

import flowlog as fl
from flowlog.streams.api.stream import Stream
from flowlog.streams.operators.operator import Operator
from flowlog.streams.serdes.serde import BYTES, INT
from flowlog.streams.state.entry import Flushed, PendingWrites, unpack_value
from flowlog.streams.state.layout import Expiry, row_per_key
from flowlog.streams.topology.graph.nodes import OperatorNode, StoreNode
from flowlog.streams.topology.graph.nodes.facts import TimeFacts
from flowlog.streams.topology.graph.wiring import Fact
from flowlog.streams.topology.identity.definition import wiring_of


class Delay(Operator):
    """Holds each key's last number until stream time is `delay_ms` past it."""

    def __init__(self, store, delay_ms):
        super().__init__()
        self._delay_ms = delay_ms
        self._held = {key: unpack_value(stored) for key, stored in store.scan(b"", None)}
        self._writes = PendingWrites()

    def process(self, rows, side=0):
        for key, number, timestamp_ms, message, now_ms, _ in rows:
            if timestamp_ms + self._delay_ms < now_ms:
                self.late.append((key, number, timestamp_ms, message, now_ms))
            else:
                self._held[key] = timestamp_ms, INT.encode(number)
                self._writes.put(key, INT.encode(number), timestamp_ms, is_new=False)

    def advance(self, stream_time_ms):
        results = []
        for key, (timestamp_ms, encoded) in list(self._held.items()):
            if timestamp_ms + self._delay_ms <= stream_time_ms:
                del self._held[key]
                self._writes.delete(key, timestamp_ms)
                results.append((key, INT.decode(encoded), timestamp_ms, None, stream_time_ms, None))
        return results

    def held_until_ms(self):
        return max((at_ms + self._delay_ms for at_ms, _ in self._held.values()), default=None)

    def dirty_count(self):
        return len(self._writes)

    def flush(self):
        return self._writes.flush()


@dataclass(frozen=True)
class DelayOf(Fact):
    form = "a delay of {delay_ms} ms"
    delay_ms: int


@dataclass(eq=False, kw_only=True)
class DelayNode(StoreNode):
    delay_ms: int

    kind = "delay"
    is_table = False
    emits_results = needs_order = True

    @property
    def time(self):
        return TimeFacts(holds_rows=True, own_delay_ms=self.delay_ms)

    def wiring_facts(self, delay_ms):
        yield DelayOf(self.delay_ms)

    def declare_rows(self):
        return row_per_key(Expiry.WHEN_DUE)

    def build(self, context):
        return Delay(context.stores[self.name], self.delay_ms)


def delay(stream, delay_ms, *, name, late=None):
    parent = stream._as_node()
    serdes = {"key_serde": parent.key_serde, "value_serde": INT}
    stored = {"state_key_serde": BYTES, "state_serde": BYTES}
    node = DelayNode(name=name, delay_ms=delay_ms, late_topic=late, **serdes, **stored)
    parent.add(node)
    return Stream(stream._app, node)


class Largest(Operator):
    """Emits the largest number of each commit. It has no store."""

    def __init__(self):
        super().__init__()
        self._rows = []

    def process(self, rows, side=0):
        self._rows += rows

    def flush(self):
        rows, self._rows = sorted(self._rows, key=lambda row: row[1])[-1:], []
        return Flushed(updates=[(key, n, at_ms, INT.encode(n), None) for key, n, at_ms, *_ in rows])


class LargestNode(OperatorNode):
    time = TimeFacts(own_delay_ms=0)

    def build(self, context):
        return Largest()


def values(t, topic):
    return [record.value for record in t.read(topic)]


def test_a_step_with_state_gets_a_repartition_a_changelog_late_records_and_counters():
    app = fl.App("toy")
    numbers, late = app.topic("numbers", key=str, value=int), app.topic("late", value=int)
    by_parity = numbers.by(lambda n: "odd" if n % 2 else "even", name="parity", key=str)
    delay(by_parity, 100, name="settled", late=late).map(lambda n: -n, value=int).to("out")

    topology = app.topology()
    assert [one.name for one in topology.internal_topics] == [
        "toy-parity-repartition",
        "toy-settled-changelog",
    ]
    assert topology.needs_order("toy-parity-repartition")
    assert wiring_of(topology.sub_topologies[1]) == {"settled": ("a delay of 100 ms",)}
    step = topology.describe()["sub_topologies"][1]["steps"][0]
    assert (step["kind"], step["writes"], step["store"]) == ("delay", ["late"], "settled")

    with app.test() as t:
        t.send(numbers, 1, timestamp=1_000)
        t.send(numbers, 3, timestamp=1_050)
        assert values(t, "out") == []
        t.restart()
        t.send(numbers, 2, timestamp=1_200)
        t.send(numbers, 5, timestamp=1_000)
        assert (values(t, "out"), values(t, late)) == ([-3], [5])
        tasks = t._worker.running().values()
        assert sum(task.pipeline.counts.total("late") for task in tasks) == 1


def test_a_window_behind_a_new_step_waits_for_what_that_holds_back():
    app = fl.App("toy")
    numbers = app.topic("numbers", key=str, value=int)
    settled = delay(numbers, 500, name="settled")
    settled.count(name="counts", window=fl.tumbling("100ms"), emit="close").to("out")
    with app.test() as t:
        for key, at_ms in ("a", 1_000), ("b", 1_550), ("c", 9_000):
            t.send(numbers, 1, key=key, timestamp=at_ms)
        assert values(t, "out") == [1, 1]


def test_a_step_may_buffer_without_a_store():
    app = fl.App("toy")
    digits = app.topic("digits", key=str, value=str)

    @app.stream(digits)
    def numbers(text: str) -> Iterator[int]:
        yield from map(int, text)

    node = LargestNode(name="largest", key_serde=digits.key_serde, value_serde=INT)
    numbers._as_node().add(node)
    Stream(app, node).to("out")
    assert app.topology().internal_topics == ()
    with app.test() as t:
        t.send(digits, "271", key="k")
        t.send(digits, "31", key="k")
        assert values(t, "out") == [7, 3]
