"""Plain resources that need the event loop or refuse it, and the lines that errors name."""

import asyncio
import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError, ResourceError

BOTH_LINES = r"raised at decoder.py:\d+, called from test_app_resources.py:\d+;"


class SynchronousOnlyOperation(Exception):
    pass


def query_like_django():
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise SynchronousOnlyOperation("not from an async context")


@pytest.fixture
def app():
    app = fl.App("app", partitions=1)
    app.topic("in", value=int).to(app.topic("copies", value=int))
    return app


@pytest.mark.parametrize(
    "use",
    [query_like_django, lambda: asyncio.run(asyncio.sleep(0)), asyncio.get_running_loop],
    ids=["an ORM", "a loop of its own", "the running loop"],
)
def test_a_plain_resource_opens_and_closes_in_the_thread_of_the_async_steps(app, use):
    numbers, events = app.topic("numbers", value=int), []

    @app.resource
    def database() -> Iterator[sqlite3.Connection]:
        use()
        events.append("opened")
        with closing(sqlite3.connect(":memory:")) as connection:
            yield connection
        use()
        events.append("closed")

    @app.stream(numbers, to="out")
    async def double(number: int, database: fl.Resource[sqlite3.Connection]) -> int:
        await asyncio.sleep(0)
        return database.execute("select 2 * ?", [number]).fetchone()[0]

    with app.test() as t:
        t.send(numbers, 2)
        assert t.read("out")[0].value == 4
    assert events == ["opened", "closed"]


def test_a_resource_may_run_a_loop_only_to_close(app):
    events = []

    @app.resource
    def client() -> Iterator[int]:
        yield 1
        events.append(asyncio.run(asyncio.sleep(0, "closed")))

    with app.test():
        pass
    assert events == ["closed"]


def test_a_resource_that_fails_in_a_library_is_called_once_and_names_both_lines(app):
    calls = []

    @app.resource
    def prices() -> int:
        calls.append("called")
        return json.loads("free")

    with pytest.raises(ResourceError, match=BOTH_LINES), app.test():
        pass
    assert calls == ["called"]


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}])
def test_a_step_that_fails_in_a_library_names_both_lines(app, options):
    texts = app.topic("texts", value=str)

    @app.stream(texts, to="out", **options)
    def parse(text: str) -> int:
        return json.loads(text)

    with app.test() as t, pytest.raises(ProcessingError, match=BOTH_LINES):
        t.send(texts, "free")
