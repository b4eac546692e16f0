"""Steps that remember something of each key: `fl.State`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError


@dataclass
class Seen:
    count: int = 0
    last: str = ""


def visits_app(**options: Any) -> tuple[fl.App, fl.Topic[str, str], fl.Topic[str, str]]:
    """Says who comes how often; "forget" forgets, "bad" fails half-way."""
    app = fl.App("app", **options)
    visits, out = app.topic("visits", value=str), app.topic("out", value=str)

    @app.stream(visits, to=out)
    def greet(page: str, ctx: fl.Ctx, seen: fl.State[Seen]) -> Iterator[str]:
        if page == "forget":
            seen.value = None
            return
        known = seen.value = seen.value or Seen()
        known.count += 1
        yield f"{ctx.key} {known.count} after {known.last or 'nothing'}"
        known.last = page
        if page == "bad":
            raise ValueError(page)

    return app, visits, out


def test_a_step_reads_and_changes_the_state_of_the_records_key() -> None:
    app, visits, out = visits_app()
    with app.test(partitions=3) as t:
        for key, page in (
            ("ada", "a"),
            ("bob", "b"),
            ("ada", "c"),
            ("ada", "forget"),
            ("ada", "d"),
        ):
            t.send(visits, page, key=key)
        t.send(visits, "nobody", key=None)
        assert sorted(record.value for record in t.read(out)) == [
            "ada 1 after nothing",
            "ada 1 after nothing",
            "ada 2 after a",
            "bob 1 after nothing",
        ]


@pytest.mark.parametrize("in_one_commit", [False, True])
def test_a_step_that_raises_gives_nothing_and_changes_no_state(in_one_commit: bool) -> None:
    app, visits, out = visits_app(on_error="skip")
    with app.test() as t:
        with t.one_commit() if in_one_commit else nullcontext():
            for page in ("a", "bad", "b"):
                t.send(visits, page, key="ada")
        assert [record.value for record in t.read(out)] == ["ada 1 after nothing", "ada 2 after a"]


def test_a_step_with_state_may_stop_the_app() -> None:
    app, visits, _ = visits_app()
    with app.test() as t, pytest.raises(ProcessingError, match=r"app/greet at visits-0@0"):
        t.send(visits, "bad", key="ada")


def test_records_with_new_keys_go_to_where_the_state_of_the_key_is() -> None:
    app = fl.App("app")
    words, out = app.topic("words", value=str), app.topic("out", key=str, value=int)

    @app.stream(words.by(lambda word: word, name="by-word"), to=out)
    def number(word: str, seen: fl.State[int]) -> int:
        seen.value = (seen.value or 0) + 1
        return seen.value

    with app.test(partitions=4) as t:
        for partition in range(4):
            t.send(words, "same", partition=partition)
        assert [record.value for record in t.read(out)] == [1, 2, 3, 4]


def test_what_a_step_with_state_keys_anew_is_counted_in_one_place() -> None:
    app = fl.App("app")
    words = app.topic("words", value=str)

    @app.stream(words)
    def by_length(word: str, seen: fl.State[bool]) -> fl.Rec[int, str] | None:
        if seen.value:
            return None
        seen.value = True
        return fl.rec(word, key=len(word))

    lengths = by_length.count(name="lengths")
    with app.test(partitions=4) as t:
        for word in ("to", "be", "or", "not", "to", "be"):
            t.send(words, word, key=word)
        assert dict(t.table(lengths).scan()) == {2: 3, 3: 1}


def test_a_join_that_sets_keys_is_counted_in_one_place() -> None:
    app = fl.App("app")
    left, right = app.topic("left", value=str), app.topic("right", value=str)

    @app.join(left, right, within="1m")
    def pair(one: str, other: str) -> fl.Rec[str, str]:
        return fl.rec(one, key=one + other)

    pairs = pair.count(name="pairs")
    with app.test(partitions=4) as t:
        for key in "abcdefgh":
            t.send(left, "x", key=key)
            t.send(right, "y", key=key)
        assert dict(t.table(pairs).scan()) == {"xy": 8}


def test_functions_with_state_are_called_in_tests_as_any_other() -> None:
    app = fl.App("app")

    @app.stream(app.topic("words", value=str))
    def number(word: str, seen: fl.State[int]) -> int:
        seen.value = (seen.value or 0) + 1
        return seen.value

    assert number("a", fl.State(41)) == 42
