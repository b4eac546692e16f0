"""Failures on states that are changed in place: folding a batch ahead changes no result."""

import json
from dataclasses import dataclass, field
from datetime import date
from math import inf
from random import Random
from typing import Annotated

import pytest

import flowlog as fl
from flowlog.streams.operators import state_guard


@dataclass
class Order:
    numbers: list[int]
    action: str = "add"


@dataclass
class Seen:
    numbers: list[int] = field(default_factory=lambda: [1000] * 60)


BATCH_RECORDS = 64
"""The test driver takes fewer records one by one."""
TABLES = {
    "table": {},
    "ttl": {"ttl": "20ms"},
    "tumbling": {"window": fl.tumbling("40ms", grace="2ms")},
    "changes": {"window": fl.tumbling("40ms", grace="2ms"), "emit": fl.changes()},
    "every": {"window": fl.tumbling("40ms", grace="2ms"), "emit": fl.every("10ms")},
    "hopping": {"window": fl.hopping("30ms", every="20ms", grace="2ms")},
    "session": {"window": fl.session("15ms", grace="2ms")},
    "sliding": {"window": fl.sliding("5ms", grace="2ms")},
}
KINDS = [*TABLES, "sending fold", "step"]


class Shop:
    """An app with one step of a kind. It notes the calls of its function and of its serde."""

    def __init__(self, kind, *, has_own_serde):
        self.app = fl.App("shop", on_error=fl.dlq())
        self.calls = []
        self.encode_count = 0
        # Overlapping windows share a value, so their fold must not change it.
        self._changes_values = kind not in ("hopping", "sliding")
        own = fl.serde(Seen, encode=self._encode, decode=lambda data: Seen(json.loads(data)))
        state_type = Annotated[Seen, own] if has_own_serde else Seen
        orders = self.app.topic("orders", value=Order)
        sent = self.app.topic("sent", value=int)

        def fold(seen: state_type, order: Order, ctx: fl.Ctx) -> state_type:
            seen.numbers[0] = ctx.timestamp
            return self._apply(seen, order) or fl.Tombstone

        def sending_fold(seen: state_type, order: Order, ctx: fl.Ctx) -> state_type:
            ctx.send(sent, order.numbers[0])
            return self._apply(seen, order) or fl.Tombstone

        def step(order: Order, state: fl.State[state_type]) -> str:
            state.value = self._apply(state.value or Seen(), order)
            return str(state.value)

        if kind == "step":
            self.app.stream(orders, name="seen", to="out")(step)
            return
        declare = self.app.table(orders, name="seen", **TABLES.get(kind, {}))
        table = declare(fold if kind in TABLES else sending_fold)
        table.to("out")
        if kind == "session":
            table.merge(lambda earlier, later: Seen(earlier.numbers + later.numbers))

    def _encode(self, seen):
        self.encode_count += 1
        return json.dumps(seen.numbers).encode()

    def _apply(self, seen, order):
        number = order.numbers.pop() if self._changes_values else order.numbers[0]
        self.calls.append(number)
        seen.numbers.append(date(2026, 1, 1) if order.action == "spoil" else number)
        if order.action == "raise":
            raise ValueError(number)
        is_sound = all(type(item) is int for item in seen.numbers)
        return None if order.action == "delete" and is_sound else seen

    def run(self, batches):
        """All that it writes, by topic."""
        with self.app.test() as t:
            for position, batch in enumerate(batches):
                with t.backlog():
                    for key, order, timestamp_ms in batch:
                        t.send("orders", order, key=key, timestamp=timestamp_ms)
                if position == 1:
                    t.crash()
                    t.restart()
            written = {
                topic: [(row.key, row.value, row.timestamp) for row in t.read_raw(topic)]
                for topic in ("out", "sent", "shop-seen-changelog")
            }
            written["shop-dlq"] = [letter.value for letter in t.read_raw("shop-dlq")]
            return written


def random_batches(seed):
    random = Random(seed)
    records = []
    for number in range(3 * BATCH_RECORDS):
        [action] = random.choices(["add", "raise", "spoil", "delete"], [80, 1, 1, 1])
        timestamp_ms = 1000 + 2 * number - random.choice([0, 0, 0, 0, 5, 30])
        records.append((random.choice("abcd"), Order([number], action), timestamp_ms))
    return [
        records[start : start + BATCH_RECORDS] for start in range(0, len(records), BATCH_RECORDS)
    ]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", KINDS)
def test_folding_ahead_writes_what_single_calls_write_in_the_same_order(kind, seed, monkeypatch):
    batches = random_batches(seed)
    ahead = Shop(kind, has_own_serde=seed % 2).run(batches)
    monkeypatch.setattr(state_guard, "LARGE_STATE_BYTES", inf)
    assert ahead == Shop(kind, has_own_serde=seed % 2).run(batches)
    assert ahead["shop-dlq"]


@pytest.mark.parametrize("has_own_serde", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_only_the_record_that_raises_or_spoils_the_state_fails(kind, has_own_serde):
    actions = ["add", "add", "spoil", "add", "raise", "add"] + ["add"] * BATCH_RECORDS
    batch = [("a", Order([number], action), 1000) for number, action in enumerate(actions)]
    written = Shop(kind, has_own_serde=has_own_serde).run([batch])
    assert [json.loads(value)["numbers"] for value in written["shop-dlq"]] == [[2], [4]]
    states = [value.replace(b" ", b"") for _, value, _ in written["shop-seen-changelog"] if value]
    assert any(b"1000,0,1,3,5,6," in state for state in states)


@pytest.mark.parametrize("kind", ["table", "ttl", "tumbling", "session", "step"])
@pytest.mark.parametrize(("key_count", "encode_count"), [(1, 2), (BATCH_RECORDS, BATCH_RECORDS)])
def test_a_large_state_is_encoded_once_for_a_batch_and_its_commit(kind, key_count, encode_count):
    shop = Shop(kind, has_own_serde=True)
    shop.run(
        [[(f"k{number % key_count}", Order([number]), 1000) for number in range(BATCH_RECORDS)]]
    )
    assert shop.encode_count == encode_count  # The first record shows that states are large.
    assert shop.calls == list(range(BATCH_RECORDS))


@pytest.mark.parametrize("kind", ["step", "sending fold"])
def test_a_function_that_may_have_effects_is_called_once_for_each_record(kind):
    shop = Shop(kind, has_own_serde=False)
    shop.run(random_batches(0))
    assert shop.calls == list(range(3 * BATCH_RECORDS))


@pytest.mark.parametrize("kind", ["table", "ttl", "tumbling", "session", "step"])
def test_a_delete_causes_no_second_call(kind):
    shop = Shop(kind, has_own_serde=True)
    actions = ["add", "add", "delete", "add"] * (BATCH_RECORDS // 4)
    shop.run([[("a", Order([number], action), 1000) for number, action in enumerate(actions)]])
    assert shop.calls == list(range(BATCH_RECORDS))


def test_a_small_state_fails_its_record_even_if_the_next_one_would_repair_it():
    app = fl.App("shop", on_error=fl.dlq())

    @app.table(app.topic("numbers", value=int))
    def latest(state: dict, number: int) -> dict:
        state["number"] = number or date(2026, 1, 1)
        return state

    with app.test() as t:
        with t.backlog():
            for number in range(-2, BATCH_RECORDS):
                t.send("numbers", number, key="a")
        assert [letter.value for letter in t.read_raw("shop-dlq")] == [b"0"]
