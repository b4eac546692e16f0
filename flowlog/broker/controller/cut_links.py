"""Decides which broker is fenced because of a cut link between brokers that both reach the controller.

A transaction's coordinator must reach the leaders of its partitions. If both brokers kept theirs, every
transaction that needs the two would wait until the link is back. Pure; see docs/decisions, 0195.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from .image import MetadataImage
from .leadership import can_do_without

CUT_MS: Final = 10_000
"""A link counts as cut once a broker has reported it for so long. A busy broker answers in between."""


class CutLinks:
    """The active controller's record of whom each broker cannot reach, as its heartbeats say."""

    def __init__(self, is_live: Callable[[int, float], bool]) -> None:
        """`is_live`: whether a broker has a session at a time."""
        self._is_live = is_live
        self._since_ms: dict[int, dict[int, float]] = {}

    def clear(self) -> None:
        """Forget all reports, when this node becomes the active controller."""
        self._since_ms.clear()

    def note(self, node_id: int, silent: Collection[int], now_ms: float) -> None:
        """Take a broker's report. The time in which the other broker is away does not count."""
        before = self._since_ms.get(node_id, {})
        self._since_ms[node_id] = {
            other: before.get(other, now_ms) for other in silent if self._is_live(other, now_ms)
        }

    def broker_to_fence(
        self, image: MetadataImage, now_ms: float, *, controller_id: int
    ) -> int | None:
        """The broker without which the others all reach each other; None if there is no such need.

        That is never the controller, never a second fenced broker, and never one that a partition needs.
        """
        links = [
            {node_id, other}
            for node_id, since_ms in self._since_ms.items()
            for other in since_ms
            if now_ms >= since_ms[other] + CUT_MS and self._is_live(node_id, now_ms)
        ]
        if not links:
            return None
        fenced = {broker.node_id for broker in image.brokers.values() if broker.is_fenced}
        for node_id in sorted(set.intersection(*links) - {controller_id}, reverse=True):
            if fenced <= {node_id} and can_do_without(image, node_id):
                return node_id
        return None
