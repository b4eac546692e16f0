"""Writes the rows that tables must have before any input, such as an overall count of 0."""

from __future__ import annotations

from flowlog.streams.operators.tables.keyed_table import KeyedStates
from flowlog.streams.runtime.steps.pipeline import Pipeline


class FirstRows:
    """The writer of the initial rows that a task's stores lack.

    It looks in the store, so each is committed once.
    """

    def __init__(self, pipeline: Pipeline) -> None:
        topics = [
            source.topic.name for source in pipeline.sub_topology.sources if source.is_repartition
        ]
        self._lacking = [
            (stage, key)
            for stage in pipeline.operator_stages
            if (store := stage.node.store) and (key := store.first_key) and not stage.is_off
            # A total lacks its topic only in a run on one partition.
            if not topics or pipeline.writer.partition_of(topics[0], key) == pipeline.id.partition
            if pipeline.stores[store.name].get(store.stored_key(key)) is None
        ]

    def __bool__(self) -> bool:
        return bool(self._lacking)

    def add(self) -> None:
        """Add the rows. Like a record, they must not come while a job holds the task's input."""
        while self._lacking:
            stage, key = self._lacking.pop()
            assert isinstance(stage.operator, KeyedStates), stage.node.name
            stage.operator.add_first_state(key)
