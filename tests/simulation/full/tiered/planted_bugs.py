"""The negative control: bugs in tiered storage that a seed must find."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, patch

from flowlog.broker.storage.partition_log import PartitionLog, RemotePart
from flowlog.broker.storage.producer_snapshots import encode_snapshot
from flowlog.broker.storage.producer_state import ProducerStateTable
from flowlog.broker.tiering import decisions, service
from flowlog.broker.tiering.head_writer import HeadWriter
from flowlog.broker.tiering.remote import SweepTimer
from tests.fakes.object_store import SimulatedStore
from tests.simulation.full.search import Bugs

_next_upload, _reconcile = decisions.next_upload, decisions.reconcile
_retained_from = decisions.retained_from


def _count_twice(oldest: Any, head: Any, local: Any, *rest: Any, **named: Any) -> int:
    doubled = [replace(one, size_bytes=2 * one.size_bytes) for one in local]
    return _retained_from(oldest, head, doubled, *rest, **named)


def _overwrite(store: SimulatedStore, path: str, content: bytes, _: str | None) -> str:
    store._request("replace", path, partial(store._set, path, content))
    return "any version"


def planted_bugs() -> Bugs:
    no_producers = encode_snapshot(ProducerStateTable())
    bugs: dict[str, tuple[object, str, object]] = {
        "local retention ignores the head": (
            decisions,
            "copied_end",
            lambda _, log: log.end_offset,
        ),
        "open transactions are uploaded": (
            decisions,
            "next_upload",
            lambda *a, **k: _next_upload(*a, **{**k, "last_stable_offset": 2**62}),
        ),
        "the head is written unconditionally": (SimulatedStore, "replace", _overwrite),
        "nothing is swept": (HeadWriter, "sweep", AsyncMock()),
        "sweeps do not repeat": (SweepTimer, "note_sweep", lambda t: setattr(t, "_due_s", 1e9)),
        "expired objects stay": (HeadWriter, "trim", AsyncMock(return_value=False)),
        "deleted topics stay": (service.Tiering, "_delete_removed_topics", AsyncMock()),
        "local bytes count twice": (decisions, "retained_from", _count_twice),
        "the remote part is not marked on disk": (
            PartitionLog,
            "_mark_tiered",
            lambda log, is_tiered: setattr(log, "is_tiered", is_tiered),
        ),
        "a new replica has no producers": (
            service,
            "RemotePart",
            lambda offset, epochs, _: RemotePart(offset, epochs, no_producers),
        ),
        "a new replica has no epochs": (
            service,
            "RemotePart",
            lambda offset, _, producers: RemotePart(offset, (), producers),
        ),
        "diverged records are served": (decisions.LocalLog, "continues", lambda *_: True),
        "diverged records are deleted": (
            decisions,
            "reconcile",
            lambda *a, **k: _reconcile(*a, **k)._replace(aside=[]),
        ),
    }
    return {name: partial(patch.object, *bug) for name, bug in bugs.items()}
