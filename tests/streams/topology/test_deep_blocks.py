"""A chain of steps may be longer than Python lets blocks be nested."""

import json
from base64 import b64decode
from collections.abc import Iterator

import pytest

import flowlog as fl
from flowlog.streams.topology.operator_chain import BLOCK_PREFIX


def add_one(number: int) -> int:
    if number == 100:
        raise ValueError("it is 100")
    return number + 1


def yield_next(number: int) -> Iterator[int]:
    yield add_one(number)


def chain_of(function, count):
    app = fl.App("app", on_error=fl.dlq())
    numbers = app.topic("numbers", value=int)
    for index in range(count):
        numbers = app.stream(numbers, name=f"step{index}")(function)
    numbers.to("out")
    return app


@pytest.mark.parametrize("function", [add_one, yield_next])
def test_each_step_of_a_long_chain_answers_for_its_own_failure(function):
    with chain_of(function, 60).test() as t:
        for number in 0, *range(100, 40, -1), 1:
            t.send("numbers", number, key="k")
        assert [record.value for record in t.read("out")] == [60, 61]
        letters = t.dead_letters()
    assert [letter.step for letter in letters] == [f"step{index}" for index in range(60)]
    for letter in letters[1:]:  # A replay gives the step this value again.
        given = json.loads(dict(letter.record.headers)["__streams.errors.input"])
        assert b64decode(given["value"]) == b"100"


def test_code_that_python_can_compile_stays_one_function():
    [part] = chain_of(add_one, 40).topology().sub_topologies
    assert BLOCK_PREFIX not in part.sources[0].chain.source
