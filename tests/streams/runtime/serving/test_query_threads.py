"""The pool in which queries run."""

import asyncio
import threading

import pytest

from flowlog.streams.runtime.serving import query_threads
from flowlog.streams.runtime.serving.query_threads import QueryThreads
from tests.waiting import stretched, wait_until


def test_queries_run_side_by_side_up_to_the_limit_and_idle_threads_end(monkeypatch):
    monkeypatch.setattr(query_threads, "IDLE_S", 0.01)
    threads = QueryThreads(3)
    together = threading.Barrier(3, timeout=stretched(60))

    def count_threads():
        together.wait()
        return threads._thread_count

    async def program():
        return await asyncio.gather(*(threads.run(count_threads) for _ in range(9)))

    assert max(asyncio.run(program())) == 3
    wait_until(lambda: threads._thread_count == 0, what="the end of the threads")
    with pytest.raises(ZeroDivisionError):
        asyncio.run(threads.run(lambda: 1 / 0))
