"""A cluster in memory without workers: the test writes what they would have left there."""

from unittest.mock import Mock

from flowlog.client.errors import ClientError
from flowlog.client.groups import GroupMember
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.logs.app_logs import record_definition
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.ports import Committed
from flowlog.streams.stored.dead_letters import Letter, StepInput
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.identity.definition import define
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster

MEMBER = GroupMember("id", "", "", "host", ())


def error(code="TIMED_OUT"):
    return ClientError(code.lower(), code=code)


def failing(code="TIMED_OUT"):
    return Mock(side_effect=error(code))


def letter(step="checked", offset=0, *, topic="in", value=b"1", state="open", **given):
    """`given`: the fields of its `StepInput`."""
    record = ReceivedRecord("app-dlq", 0, offset or 0, 1, b"k", value)
    found = Letter(f"0-{offset}", record, state).with_fields(
        step=step, input=StepInput(**{"app": "app", "topic": topic, "partition": 0, **given})
    )
    if offset is None:
        return found
    return found.with_fields(topic=topic, partition="0", offset=str(offset))


class Bench(MemoryAdmin):
    def __init__(self, **topics):
        self.cluster = MemoryCluster()
        super().__init__(self.cluster)
        self.busy_groups = set()
        for name, count in topics.items():
            self.cluster.create_topic(name, count)

    def members(self, group):
        return [MEMBER] if group in self.busy_groups else []

    def write(self, topic, *keys, value=b"1", partition=0, time_ms=5, headers=None):
        if topic not in self.cluster.topics:
            self.cluster.create_topic(topic, 1)
        for key in keys:
            self.cluster.write(topic, (key, value, time_ms, headers, None), partition)

    def trim(self, topic, offset, partition=0):
        self.cluster.log(topic, partition).start_offset = offset

    def commit(self, topic, offset, *, group="app", partition=0, metadata=None, **position):
        text = encode_position(TaskPosition(**position)) if metadata is None else metadata
        self.cluster.commit_offsets(group, [Committed(topic, partition, offset, text)])

    def rows(self, topic):
        return [(one.key(), one.value()) for one in self.cluster.read(topic)]

    def offsets(self, group="app"):
        return {Partition(x.topic, x.partition): x.offset for x in self.commits(group)}

    def run(self, app, *, offset=0, partitions=1, **position):
        """Leave the topics, the definition and the commits of the app's workers."""
        topology = app.topology()
        counts = prepare_topics(self, topology, partitions=partitions)
        definition = define(topology, self.cluster.topic_ids)
        record_definition(self, topology.app, definition, ())
        for one in topology.sub_topologies:
            fields = {
                "sent": {written.topic.name: 0 for written in one.writes},
                "stores": tuple(node.name for node in one.stores),
                "definition": definition.id,
                "commit_number": self.cluster.change_count + 1,
                "offset": offset,
                **position,
            }
            for topic in one.topics:
                for number in range(counts[topic]):
                    text = encode_position(TaskPosition(**fields))
                    self.commit(topic, offset, group=topology.app, partition=number, metadata=text)
        return topology

    def inventory(self, topology):
        return take_inventory(self, topology.app, topology)
