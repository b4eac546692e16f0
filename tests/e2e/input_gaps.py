"""Checks of real workers whose input is deleted, for flowlog's broker and Apache Kafka alike."""

import shlex
from uuid import uuid4

from confluent_kafka import Producer

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import RunningWorker, producing
from tests.waiting import wait_until


class Sums:
    """An app that adds up one partition, whose log starts above 0."""

    def __init__(self, bootstrap, folder):
        self.bootstrap, self._folder = bootstrap, folder
        self.name = f"sums-{uuid4().hex[:8]}"
        self.part = Partition(f"numbers-{self.name}", 0)
        self.admin = admin_of(Cluster(ClientSettings(bootstrap)))
        self.admin.create_topic(NewTopic(self.part.topic, 1))
        self.send(100, 100)
        self.delete_all()

    def worker(self):
        app = fl.App(self.name, partitions=1)

        @app.table(app.topic(self.part.topic, value=int))
        def sums(total: int, number: int) -> int:
            return total + number

        return RunningWorker(app, self.bootstrap, self._folder)

    def send(self, *numbers):
        with producing(self.bootstrap) as producer:
            for number in numbers:
                producer.produce(self.part.topic, str(number), "k")

    def delete_all(self):
        self.admin.delete_records(self.admin.end_offsets([self.part]))

    def expect(self, running, total):
        running.wait_until(lambda: running.table("sums") == {"k": total}, f"a total of {total}")

    def expect_commit(self, running, offset):
        def offsets():
            return [commit.offset for commit in self.admin.commits(self.name)]

        running.wait_until(lambda: offsets() == [offset], f"committed offset {offset}")


def check_gap_while_running(sums):
    part = sums.part.topic, 0
    with sums.worker() as running:
        sums.send(1)
        sums.expect_commit(running, 3)
        running.before_poll(lambda reader: reader.pause([part]))  # As if it had fallen behind.
        running.before_poll(lambda reader: reader.read_again({part: 3}))  # Drops a fetch under way.
        sums.send(100)
        sums.delete_all()
        sums.send(2)
        try:
            running.before_poll(lambda reader: reader.resume([part]))
        except fl.FlowlogError as error:
            if error is not running.error:
                raise
        wait_until(lambda: running.error is not None, what="stopped")
    assert running.error.code == "INPUT_MISSING"
    assert f"offsets 3 to 3 of {sums.part} were deleted" in str(running.error)
    assert main(["-b", sums.bootstrap, *shlex.split(running.error.try_command)[1:]]) == 0
    with sums.worker() as running:
        sums.expect(running, 3)


def check_idle_transactional_input(sums):
    producer = Producer(
        {"bootstrap.servers": sums.bootstrap, "transactional.id": f"of-{sums.name}"}
    )
    producer.init_transactions(60)
    with sums.worker() as running:
        for number, end in (1, producer.commit_transaction), (100, producer.abort_transaction):
            producer.begin_transaction()
            producer.produce(sums.part.topic, str(number), "k")
            assert producer.flush(60) == 0
            end(60)
        sums.expect_commit(running, 6)
    sums.delete_all()
    sums.send(2)
    with sums.worker() as running:
        sums.expect(running, 3)
