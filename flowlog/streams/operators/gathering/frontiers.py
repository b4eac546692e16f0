"""Chooses up to which position each gathered view takes the rows of its databases. It does no I/O.

A source's *frontier* is the position up to which all its rows have arrived in the views' task. A view takes
the rows up to the lowest frontier among its sources of one database, so it gets each transaction whole.

A view that has taken more than that is *incomplete*, and holds its rows until the frontiers have caught up.
It takes more in these cases:

- While it is new, or a source takes a snapshot, it takes each row at once, and need not store it twice.
- It reads another view, which has gone on without a source that only this one reads.
- `WaitingRows` has had to keep a key's changes in order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from flowlog.streams.log_positions import LogPosition, LogProgress

from .waiting_rows import EVERYTHING, NOTHING, WaitingRows

LAG_S: Final = 3.0
"""A view keeps in step with the views that it is connected with, unless their sources lag by so much."""
SAMPLES_MAX: Final = 1_000


class ViewSources(NamedTuple):
    """What a gathered view waits for.

    topics: those of the transactional sources that it reads, also through other views.
    views: itself, and the gathered views with such sources that it reads.
    connected_topics: the `topics` of all views that it reads or is read by, in any number of steps.
    """

    topics: frozenset[str]
    views: frozenset[str]
    connected_topics: frozenset[str]


class _Sample(NamedTuple):
    """A source's rows up to a position lie below these offsets of its topic's partitions."""

    position: LogPosition
    ends: Sequence[int]


class Frontiers:
    """The frontiers of the sources of the views' task, and the bounds that follow from them."""

    def __init__(self, views: Mapping[str, ViewSources], waiting: WaitingRows) -> None:
        self.views = views
        self.logs: Mapping[str, LogProgress] | None = None
        """By topic, how far each source has read that has begun to; None until that is known."""
        self.positions: dict[str, LogPosition] = {}
        """By topic, the frontier."""
        self._waiting = waiting
        self._samples: dict[str, deque[_Sample]] = {}
        self._history: deque[tuple[float, Mapping[str, LogPosition]]] = deque()
        """The frontiers of the last `LAG_S`, beginning with the last ones before that time."""

    # What the sources say

    def is_new(self, topic: str, position: LogPosition) -> bool:
        """Whether a sample with this position would say more than the earlier ones."""
        samples = self._samples.get(topic)
        return position > (samples[-1].position if samples else self.positions.get(topic, NOTHING))

    def add_sample(self, topic: str, position: LogPosition, ends: Sequence[int]) -> None:
        """Note that a source's rows up to a position lie below these offsets of its partitions."""
        samples = self._samples.setdefault(topic, deque())
        if len(samples) >= SAMPLES_MAX:
            samples = self._samples[topic] = deque(list(samples)[::2])
        samples.append(_Sample(position, ends))

    @property
    def has_samples(self) -> bool:
        """Whether a frontier will advance once more rows have arrived."""
        return any(self._samples.values())

    def have_reached(self, positions: Mapping[str, LogPosition]) -> bool:
        """Whether the sources that have samples have frontiers at or beyond these."""
        topics = positions.keys() & self._samples.keys()
        return all(self.positions.get(topic, NOTHING) >= positions[topic] for topic in topics)

    # Bounds

    def advance(self, now_s: float, filling: Collection[str]) -> None:
        """Move the frontiers and the bounds. `filling`: the views that have a backfill."""
        # This comes first: a view that a rebuild has copied may have rows beyond the first frontier.
        loading = {view for view in self.views if view in filling or self._is_loading(view)}
        for topic, samples in self._samples.items():
            while samples and self._waiting.has_received(topic, samples[0].ends):
                self.positions[topic] = samples.popleft().position
        earlier = self._earlier_positions(now_s)
        logs = self.logs or {}
        for view, sources in self.views.items():
            if view in loading:
                for topic in sources.topics & logs.keys():
                    written = LogPosition(logs[topic].generation, logs[topic].written_lsn)
                    self._waiting.raise_cut(view, topic, written)
            for topics in self._by_database(sources.connected_topics):
                if own := topics & sources.topics:
                    least_lsn = min(self._lsn(topic, earlier) for topic in own)
                    lsns = {topic: self._lsn(topic, self.positions) for topic in topics}
                    others = (lsn for lsn in lsns.values() if lsn >= max(0, least_lsn))
                    shared_lsn = min([*others, *(lsns[topic] for topic in own)])
                    lsn = max(shared_lsn, self._taken_lsn(view, own))
                    for topic in own:
                        self._waiting.bounds[view, topic] = LogPosition(logs[topic].generation, lsn)
        for view, sources in self.views.items():
            if view not in filling and sources.topics <= logs.keys() and not self.awaited(view):
                self._waiting.note_begun(view)

    def release(self, views: Iterable[str]) -> None:
        """Let these views take all rows, until the next `advance`."""
        for view in views:
            for topic in self.views[view].topics:
                self._waiting.bounds[view, topic] = EVERYTHING

    def _earlier_positions(self, now_s: float) -> Mapping[str, LogPosition]:
        history = self._history
        if not history or history[-1][1] != self.positions:
            history.append((now_s, dict(self.positions)))
        while len(history) > 1 and history[1][0] <= now_s - LAG_S:
            history.popleft()
        return history[0][1] if history[0][0] <= now_s - LAG_S else {}

    def _is_loading(self, view: str) -> bool:
        topics = self.views[view].topics
        logs = self.logs or {}
        if any(logs[topic].complete_lsn is None for topic in topics & logs.keys()):
            return True
        is_unread = any(self._lsn(topic, self.positions) < 0 for topic in topics)
        return is_unread and not self._waiting.cut_of(view).has_begun

    # What a view waits for

    def awaited(self, view: str) -> set[str]:
        """The topics whose rows an incomplete view lacks. It is empty if the view has whole transactions."""
        sources = self.views[view]
        logs = self.logs
        if logs is None:
            return set(sources.topics)
        awaited = set(sources.topics - logs.keys())
        if awaited == sources.topics and not self._waiting.cut_of(view).positions:
            return set()  # No source has begun, so no row has a position.
        heads = [head for name, head in self._waiting.heads() if name in sources.views]
        for topics in self._by_database(sources.topics):
            lsn = self._taken_lsn(view, topics)
            awaited.update(topic for topic in topics if self._lsn(topic, self.positions) < lsn)
            awaited.update(
                topic
                for head in heads
                if (topic := head.load.topic) in topics
                and head.position <= (logs[topic].generation, lsn)
            )
        return awaited

    def lagging(self, view: str) -> set[str]:
        """The topics whose sources keep a view from publishing its latest rows.

        A source that has samples is not to blame: its rows are on their way.
        """
        sources = self.views[view]
        logs = self.logs or {}
        heads = [head for name, head in self._waiting.heads() if name == view]
        lagging = self.awaited(view)
        for topics in self._by_database(sources.topics):
            positions = [head.position for head in heads if head.load.topic in topics]
            lsn = min((position.lsn for position in positions), default=-1)
            lagging.update(topic for topic in topics if self._lsn(topic, self.positions) < lsn)
        lagging.update(head.load.topic for head in heads if head.load.topic not in logs)
        return {topic for topic in lagging if not self._samples.get(topic)}

    def _taken_lsn(self, view: str, topics: Iterable[str]) -> int:
        """The least position at which a view can have a true answer, given the rows that it has taken."""
        logs = self.logs or {}
        cuts = [self._waiting.cut_of(name).positions for name in self.views[view].views]
        return max(
            max(0, logs[topic].snapshot_lsn, *(self._lsn(topic, cut) for cut in cuts))
            for topic in topics
        )

    def _lsn(self, topic: str, positions: Mapping[str, LogPosition]) -> int:
        """A topic's LSN among these positions; -1 if they have none of its present generation."""
        log = (self.logs or {}).get(topic)
        position = positions.get(topic, NOTHING)
        return position.lsn if log and log.generation == position.generation else -1

    def _by_database(self, topics: Collection[str]) -> Iterator[set[str]]:
        """The topics whose sources have begun, in groups that read the same log."""
        left = {topic: log.log_names for topic, log in (self.logs or {}).items() if topic in topics}
        while left:
            topic, names = left.popitem()
            group = {topic}
            while found := [other for other in left if not names.isdisjoint(left[other])]:
                group.update(found)
                names = names.union(*map(left.pop, found))
            yield group
