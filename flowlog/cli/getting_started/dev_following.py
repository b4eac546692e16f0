"""Tells `flowlog dev` which files its worker depends on, and when the worker's results are out of date."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from flowlog.base.background import in_background
from flowlog.cli.processes.dev_link import DevLink
from flowlog.running.dev_targets import DevTargets
from flowlog.running.following import Following
from flowlog.running.read_files import ReadFiles
from flowlog.streams.connectors.protocols import ListedSource
from flowlog.streams.topology.topology import Topology

POLL_S: Final = 0.25


class DevFollowing:
    """A watcher of a worker's files, which asks `flowlog dev` for a reload when they need one.

    Give the worker its `backlog`, and run the worker within `beside`.
    """

    def __init__(
        self,
        link: DevLink,
        topology: Topology,
        files: ReadFiles,
        following: Following,
        targets: DevTargets,
    ) -> None:
        self._link = link
        self._topology = topology
        self._files = files
        self._following = following
        self._targets = targets
        self.backlog = following.backlog

    @contextmanager
    def beside(self, worker: Any) -> Iterator[None]:
        self._following.follow(worker)
        ended = threading.Event()
        in_background(lambda: self._report(ended), "flowlog-following")
        with watching_after_failure(self._link, self._files, self._topology):
            try:
                with self._targets.beside(worker, self.backlog):
                    yield
            finally:
                ended.set()
                self._files.remember()

    def _report(self, ended: threading.Event) -> None:
        following = self._following
        watched = None
        reported = (0, False, False, False)
        while not ended.is_set():
            if (paths := self._files.paths()) != watched:
                self._files.remember()
                self._link.request("watch", json.dumps(watched := paths))
            outdated = (
                following.deferred_count,
                self.backlog.has_late,
                following.has_files_back,
                following.has_new_withdrawals(),
            )
            if outdated != reported:
                reported = outdated
                self._link.request("reload")
            ended.wait(POLL_S)


@contextmanager
def watching_after_failure(
    link: DevLink, files: ReadFiles, topology: Topology | None = None
) -> Iterator[None]:
    """If the block fails, also watch the sources' files: saving one of them may mend it."""
    try:
        yield
    except Exception:  # It is raised again.
        sources = [
            connector.source
            for connector in (topology.connectors if topology else ())
            if connector.kind == "source"
        ]
        listed = (
            name
            for source in sources
            if isinstance(source, ListedSource)
            for name in source.unread({})
        )
        link.request("watch", json.dumps([*files.paths(), *listed]))
        raise
