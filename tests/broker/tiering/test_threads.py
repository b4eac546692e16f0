"""Calls to the store that hang."""

from __future__ import annotations

import asyncio
import threading

import pytest

from flowlog.base.object_store import ObjectStoreError
from flowlog.broker.tiering.threads import StoreThreads


def test_a_hung_call_times_out_and_keeps_its_thread_until_it_returns() -> None:
    async def main() -> None:
        threads, released = StoreThreads(1), threading.Event()
        with pytest.raises(ObjectStoreError, match="has not answered"):
            await threads.run(released.wait, timeout_s=0.01)
        asyncio.get_running_loop().call_later(0.02, released.set)
        assert await threads.run(released.is_set)
        assert (await threads.run(threading.current_thread)).daemon

    asyncio.run(main())
