"""A cluster of the last release is upgraded one broker at a time, while it takes records."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource, NewTopic

from flowlog.base.ports import free_ports
from flowlog.testing.cluster_process import REPLICATED
from tests.upgrade.golden.client import PlainClient
from tests.upgrade.golden.stories.topics import SETTINGS
from tests.upgrade.releases import LAST, TREE, WAIT_S, broker
from tests.waiting import stretched, wait_until

PARTITIONS = 3
PAUSE_S = 0.05


@contextmanager
def writing(client):
    """Write numbers to all partitions until the block ends. The block gets the list of acknowledged ones."""

    def write():
        with closing(Producer(client.settings | {"enable.idempotence": True})) as producer:
            while not stop.wait(PAUSE_S):
                for partition in range(PARTITIONS):
                    note = {"on_delivery": lambda error, _: errors.append(error)}
                    producer.produce("log", str(len(written)), partition=partition, **note)
                assert producer.flush(stretched(WAIT_S)) == 0
                assert not any(errors), errors
                written.append(len(written))

    stop, written, errors = threading.Event(), [], []
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(write)
        try:
            yield written
        finally:
            stop.set()
            done.result()


def test_a_cluster_of_three_is_upgraded_while_it_takes_records(tmp_path):
    ports = dict(enumerate(free_ports(3), 1))
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in ports.items())
    bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports.values())

    def node_of(release, node):
        own = {**REPLICATED, "node.id": str(node), "controller.quorum.voters": voters}
        process = broker(release, tmp_path / str(node), own, ports[node])
        stack.callback(process.kill)
        return process

    def is_in_sync():
        topics = client.admin.list_topics(timeout=WAIT_S).topics.values()
        return all(len(part.isrs) == 3 for one in topics for part in one.partitions.values())

    def try_commit():
        """The client does not raise a partition's error, such as that of a coordinator that still loads."""
        offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition("log", 0, 1, "note")])
        answer = client.admin.alter_consumer_group_offsets([offsets])["readers"].result(WAIT_S)
        return [part.error for part in answer.topic_partitions] == [None]

    def wait_for_writes():
        count = len(written) + 3
        wait_until(lambda: len(written) >= count, "written more", deadline_s=WAIT_S)

    with ExitStack() as stack:
        brokers = {node: node_of(LAST, node) for node in ports}
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(lambda process: process.start(), brokers.values()))
        client = PlainClient({"bootstrap.servers": bootstrap})
        topic = NewTopic("log", PARTITIONS, 3, config=SETTINGS)
        client.admin.create_topics([topic])["log"].result(WAIT_S)
        with writing(client) as written:
            wait_for_writes()
            wait_until(try_commit, "committed", deadline_s=WAIT_S)
            for node in ports:
                assert brokers[node].stop() == 0
                wait_for_writes()
                if node == 1:  # It must learn the cluster's id from nodes of the release.
                    shutil.rmtree(tmp_path / "1")
                node_of(TREE, node).start()
                wait_until(is_in_sync, "all replicas in sync", deadline_s=WAIT_S)
                wait_for_writes()
        # librdkafka's admin client would wait for the coordinator that it knew before the restarts.
        client = PlainClient({"bootstrap.servers": bootstrap})
        records = client.read("log")
        for partition in range(PARTITIONS):
            assert [int(x.value()) for x in records if x.partition() == partition] == written
        assert [(x.offset, x.metadata) for x in client.offsets("readers")] == [(1, "note")]
        [described] = client.admin.describe_configs([ConfigResource("topic", "log")]).values()
        assert {name: described.result(WAIT_S)[name].value for name in SETTINGS} == SETTINGS
