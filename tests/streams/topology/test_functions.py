"""What the form of a function says of it as a step."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest

from flowlog.streams.functions.signatures import Form, read_function


def plain(line: str) -> str:
    return line


def words(line: str):  # type: ignore[no-untyped-def]
    yield from line.split()


def annotated_words(line: str) -> Iterator[str]:
    yield from line.split()


def list_of_words(line: str) -> Iterable[str]:
    return line.split()


async def looked_up(line: str) -> str:
    return line


@pytest.mark.parametrize(
    ("function", "form"),
    [
        (plain, Form.PLAIN),
        (words, Form.GENERATOR),
        (annotated_words, Form.GENERATOR),
        (list_of_words, Form.GENERATOR),
        (looked_up, Form.COROUTINE),
    ],
)
def test_a_step_gives_one_result_or_several(function: Callable[..., Any], form: Form) -> None:
    assert read_function(function).form is form
