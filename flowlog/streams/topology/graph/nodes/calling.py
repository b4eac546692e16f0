"""The base class of the graph nodes whose user function may run concurrently, in the `CallPool`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from flowlog.streams.functions.call_options import CallOptions
from flowlog.streams.functions.signatures import Form

from .base import FunctionNode

CONCURRENCY: Final = 16


@dataclass(eq=False, kw_only=True)
class CallingNode(FunctionNode):
    """A step whose user function (`@app.stream`) may be called concurrently, with state or without."""

    options: CallOptions = field(default_factory=CallOptions)

    @property
    def uses_pool(self) -> bool:
        """Whether its calls go to the pool; those of a plain function then run in threads."""
        if self.function.form is Form.COROUTINE or self.options.needing_pool:
            return True
        # Released programs pass it to plain functions with state, which need not be safe in threads.
        return self.options.concurrency is not None and not self.has_store

    @property
    def concurrency(self) -> int:
        """How many calls may run at once.

        A plain function need not be safe in threads, unless it says `concurrency=`.
        """
        if not self.uses_pool:
            return 0
        is_async = self.function.form is Form.COROUTINE
        return self.options.concurrency or (CONCURRENCY if is_async else 1)

    @property
    def ordered(self) -> str:
        """Which of its calls must not overlap."""
        return self.options.ordered or "key"
