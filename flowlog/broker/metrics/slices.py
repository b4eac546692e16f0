"""Makes long loops yield to the event loop, so that a metrics scrape stalls no request."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from time import perf_counter
from typing import Final

SLICE_S: Final = 0.001


class Slices:
    """A timer that divides one task's loops into time slices of `SLICE_S`."""

    def __init__(self) -> None:
        self._until_s = perf_counter() + SLICE_S

    async def of[T](self, items: Iterable[T]) -> AsyncIterator[T]:
        """The items, with a pause whenever a slice is used up. Pass a copy of what may change."""
        for item in items:
            if perf_counter() > self._until_s:
                await asyncio.sleep(0)
                self._until_s = perf_counter() + SLICE_S
            yield item
