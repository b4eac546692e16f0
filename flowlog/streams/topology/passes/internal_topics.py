"""The compiler pass that lists an app's internal topics, such as changelogs and repartition topics."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from flowlog.streams.topology.graph.names import STAGED_SUFFIX
from flowlog.streams.topology.graph.nodes import (
    Node,
    source_topics,
)
from flowlog.streams.topology.topology import (
    DELETES_KEPT_MS,
    EVENT_TIMES,
    REPARTITION_CONFIG,
    InternalTopic,
    SubTopology,
)

from .compilation import Compilation

_CHANGELOG: Final = {
    "cleanup.policy": "compact",
    "delete.retention.ms": str(DELETES_KEPT_MS),
    **EVENT_TIMES,
}


def add_internal_topics(app: Compilation) -> None:
    """The repartition topics first, as the changelogs are partitioned like them."""
    parts = app.topology.sub_topologies
    topics = [topic for part in parts for topic in _repartition_topics(part, app.readers)]
    changelogs = []
    for part in parts:
        like = tuple(source.topic.name for source in part.sources)
        names = map(app.topology.changelog_of, part.stores)
        changelogs += [InternalTopic(name, "changelog", _CHANGELOG, like) for name in names]
    # A worker that starts while another creates the topics must see these first; see `stored_views`.
    changelogs.sort(key=lambda topic: not topic.name.endswith(f"{STAGED_SUFFIX}-changelog"))
    app.update(internal_topics=(*topics, *changelogs))


def _repartition_topics(part: SubTopology, readers: Mapping[Node, Node]) -> Iterator[InternalTopic]:
    """Yield the repartition topics that a sub-topology reads.

    They are partitioned like the topics that are read with them, or else like their sources.
    """
    if part.exchanges:
        yield InternalTopic(part.topics[0], "repartition", REPARTITION_CONFIG, (), partitions=1)
        return
    own = [source for source in part.sources if source.is_repartition]
    writers = [readers[source.node] for source in own]
    direct = [source.topic.name for source in part.sources if not source.is_repartition]
    like = direct or dict.fromkeys(name for writer in writers for name in source_topics(writer))
    given = (writer.keying.partitions for writer in writers if writer.keying)
    partitions = next((count for count in given if count is not None), None)
    for source in own:
        yield InternalTopic(
            source.topic.name, "repartition", REPARTITION_CONFIG, tuple(like), partitions
        )
