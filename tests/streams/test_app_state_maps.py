"""`fl.StateMap`, compared with a dict for each key."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from copy import deepcopy
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.stored.changelog import INPUTS_KEY
from tests.wire.samples import examples

Action = tuple[str, int, int]
Lists = MutableMapping[int, list[int]]
Scan = Callable[[int, int], Iterable[tuple[int, list[int]]]]

NUMBERS = [*range(-12, 12), -(2**63), 255, 256, 2**63 - 1]
NAMES = [
    *3 * ["set", "append", "pop", "first", "trim", "scan", "size"],
    "fill",
    "clear",
    "fail",
    "bad",
]


def random_commits(pick: random.Random) -> Iterator[tuple[list[tuple[str, list[Action]]], Any]]:
    """The records of each commit, and where it crashes. Many, so that changes meet stored rows."""

    def actions() -> list[Action]:
        count = pick.randint(1, 3)
        return [
            (pick.choice(NAMES), pick.choice(NUMBERS), pick.choice(NUMBERS)) for _ in range(count)
        ]

    for _ in range(30):
        records = [(pick.choice(["", "a", "aa"]), actions()) for _ in range(pick.randint(1, 12))]
        yield records, pick.choice([None, None, None, "now", "flushed", "committed"])


def act(action: Action, lists: Lists, totals: MutableMapping[str, int], scan: Scan) -> Any:
    name, a, b = action
    totals[name] = totals.get(name, 0) + 1
    match name:
        case "set":
            lists[a] = [b]
        case "fill":
            lists.update((number, []) for number in range(-12, 12))
        case "append":
            lists.setdefault(a, []).append(b)
        case "pop":
            return lists.pop(a, None)
        case "first":
            return min(lists, default=None) if isinstance(lists, dict) else next(iter(lists), None)
        case "trim":
            for key, _ in scan(a, b):
                del lists[key]
        case "clear":
            lists.clear()
        case "scan":
            return [[key, list(values)] for key, values in scan(a, b)]
        case "size":
            return [len(lists), bool(lists), a in lists, sorted(map(list, totals.items()))]
        case "fail":
            raise ValueError(name)
        case "bad":  # Only the encoding of the second map fails.
            totals["?"] = "text"  # type: ignore[assignment]  # wrong on purpose


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(examples(4)))
def test_maps_behave_like_sorted_dicts_whatever_fails(seed: int) -> None:
    app = fl.App("app", on_error="skip")
    calls = app.topic("calls", value=list[Action])

    @app.stream(calls, to="out")
    def step(
        actions: list[Action], lists: fl.StateMap[int, list[int]], totals: fl.StateMap[str, int]
    ) -> list[Any]:
        def scan(a: int, b: int) -> Iterable[tuple[int, list[int]]]:
            return lists.scan(from_key=a, to_key=b)

        return [act(action, lists, totals, scan) for action in actions]

    model: dict[str, tuple[dict[int, list[int]], dict[str, int]]] = {}
    wanted = []

    def follow(key: str, actions: list[Action]) -> None:
        if any(name in ("fail", "bad") for name, _, _ in actions):
            return
        lists, totals = model.setdefault(key, ({}, {}))

        def scan(a: int, b: int) -> Iterable[tuple[int, list[int]]]:
            return sorted(item for item in lists.items() if a <= item[0] < b)

        wanted.append((key, deepcopy([act(action, lists, totals, scan) for action in actions])))

    with app.test() as t:
        for records, crash in random_commits(random.Random(seed)):
            with t.one_commit():
                for key, actions in records:
                    t.send(calls, actions, key=key)
                    follow(key, actions)
                if crash:
                    t.crash(at=crash)
            if crash:
                t.restart(wipe_state=len(records) % 2 == 0)
        assert [(record.key, record.value) for record in t.read("out")] == wanted


def test_a_timer_gets_the_maps_of_its_key_and_only_changed_entries_are_written() -> None:
    app = fl.App("app")
    words = app.topic("words", value=str)

    @app.stream(words, to="out")
    def collect(word: str, ctx: fl.Ctx, seen: fl.StateMap[str, list[int]]) -> str | None:
        if not seen:
            ctx.timer("due", after=10)
        seen.setdefault(word, [])
        return None

    @collect.on_timer("due")
    def due(seen: fl.StateMap[str, list[int]]) -> str:
        return " ".join(seen)

    with app.test() as t:
        for key, word in ("x", "b"), ("y", "c"), ("x", "a"), ("x", "a"):
            t.send(words, word, key=key, timestamp=5)
        rows = [(one.key or b"", one.timestamp) for one in t.read_raw("app-collect-seen-changelog")]
        written = [(key[4:], timestamp) for key, timestamp in rows if key != INPUTS_KEY]
        assert written == [(b"xb", 5), (b"yc", 5), (b"xa", 5)]
        t.send(words, "d", key="z", timestamp=15)
        assert [(one.key, one.value) for one in t.read("out")] == [("x", "a b"), ("y", "c")]
    assert not list(app.topology().tables()), "there is nothing to query"
