"""Chosen faults of tiered storage: `python -m tests.simulation.full.tiered.stories [WORD]`.

Prints each story's outcome. `kafka_N` names a bug that was reported in Apache Kafka as KAFKA-N.
"""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, cast
from unittest.mock import patch

from flowlog.broker.controller.tiered_topics import decide_store
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.tiering import service
from flowlog.broker.tiering.head import Entry
from flowlog.broker.tiering.ownership import take_over
from flowlog.broker.tiering.replica_task import TierStatus
from flowlog.records.batch import iter_batches
from flowlog.wire import messages
from tests.fakes.object_store import SimulatedStore
from tests.fakes.simulated_cluster import SimulatedBroker
from tests.fakes.simulation import World
from tests.simulation.full.backups import Site
from tests.simulation.full.client import TOPIC, Client
from tests.simulation.full.last_copy import log_of, partition_of, reassign
from tests.simulation.full.workload import DELETE_RECORDS, fetch_committed

from .audit import Audit, folder_of
from .scenario import check_replicas
from .setting import OFF, ON, SMALL, configure, delete_topic, tiered_cluster

URL: Final = "remote.log.storage.url"
BATCH_BYTES: Final = 70
"""With a number of two digits."""
STORIES: Final[list[Callable[[], None]]] = []


def story(function: Callable[[], None]) -> Callable[[], None]:
    STORIES.append(function)
    return function


class TieredSite(Site):
    """Broker 1 is the only voter. Each record's value is its number."""

    def __init__(self, world: World, brokers: list[SimulatedBroker], store: SimulatedStore) -> None:
        super().__init__(world, brokers)
        self.store, self.audit = store, Audit(store)

    @property
    def leader(self) -> SimulatedBroker:
        return self.brokers[partition_of(self).leader - 1]

    @property
    def log(self) -> PartitionLog:
        return log_of(self.leader)

    @property
    def entries(self) -> list[Entry]:
        return self.audit.entries(folder_of(self.log))

    def status(self, broker: SimulatedBroker) -> TierStatus:
        async def ask() -> Any:
            return cast(Any, broker.node).tiering.status(log_of(broker))

        task = broker.process.create_task(ask())
        self.wait(task.done, "report")
        return cast(TierStatus, task.result())

    def fill(self, count: int) -> None:
        """Write, and leave time for uploads and deletions."""
        for _ in range(count):
            self.write()
        self.world.run(2)

    def read(self, offset: int = 0) -> list[int]:
        values: list[int] = []
        while offset < self.log.log_end_offset:
            records, offset = self.result_of(fetch_committed(Client([1]), 0, offset))
            assert records, f"offset {offset} is not served"
            values += records.values()
        return values

    def configure(self, settings: Mapping[str, str]) -> None:
        self.result_of(configure(Client([1]), settings))
        self.world.run(3)

    def delete_records(self, offset: int) -> None:
        m = messages.delete_records
        rows = (m.DeleteRecordsPartition(partition_index=0, offset=offset),)
        topics = (m.DeleteRecordsTopic(name=TOPIC, partitions=rows),)
        request = m.DeleteRecordsRequest(topics=topics, timeout_ms=2_000)
        self._call(
            Client([1]).call(0, DELETE_RECORDS, request, lambda r: r.topics[0].partitions[0])
        )

    def restart(self, broker: SimulatedBroker) -> None:
        self.stop(broker)
        self.start(broker)

    def refusal(self, broker: SimulatedBroker) -> str:
        broker.start()
        self.wait(lambda: broker.exit_error, "refuse to start")
        return repr(broker.exit_error)

    def fail(self, fault: str, operation: str = "", ending: str = "") -> None:
        self.store.fault_of = lambda what, path: (
            fault if operation in ("", what) and path.endswith(ending) else None
        )


@contextmanager
def site_of(
    *replicas: int, settings: Mapping[str, str] = ON, count: int = 0
) -> Iterator[TieredSite]:
    world = World(1)
    with tiered_cluster(world, {}, count=count or max(replicas), voter_count=1) as (brokers, store):
        site = TieredSite(world, brokers, store)
        site.start(*brokers)
        site.create_topic(*replicas, settings={**SMALL, "min.insync.replicas": "1", **settings})
        yield site


@story
def kafka_17428_failed_uploads_are_removed_and_delete_nothing_local() -> None:
    with site_of(1) as site:
        site.fail("applies late", "put", ".index")
        site.fill(10)
        assert site.audit.strays()
        assert site.log.local_start_offset == 0
        status = site.status(site.leader)
        assert (status.pending_segment_count, status.remote_segment_count) == (3, 0)
        assert status.lag_ms > 1000
        assert ".index" in status.problem
        site.store.heal()
        site.wait(lambda: not site.store.late_count and not site.audit.strays(), "sweep")
        site.fill(0)
        assert site.status(site.leader) == TierStatus(9, 9 * 69, 3, 0, 0, 0, 0, "")


@story
def kafka_17062_failed_uploads_do_not_count_towards_retention() -> None:
    with site_of(1, settings={**ON, "retention.bytes": str(20 * BATCH_BYTES)}) as site:
        site.fill(10)
        site.store.fault_of = lambda what, _: {"put": "loses the reply", "delete": "fails"}.get(
            what
        )
        site.fill(10)
        assert len(site.audit.strays()) > 2
        assert site.read() == list(range(20))


@contextmanager
def overlapping_segments() -> Iterator[TieredSite]:
    """Two leaders that roll at different offsets have written 22 records."""
    with site_of(2, 3) as site:
        site.fill(1)
        log_of(site.brokers[2]).roll()
        site.fill(10)
        site.restart(site.leader)
        site.fill(11)
        firsts = (next(iter_batches(site.store.objects[f"{e.stem}.log"])) for e in site.entries)
        assert [one.base_offset for one in firsts] == [0, 3, 6, 7, 10, 13, 16]
        yield site


@story
def kafka_15168_15241_a_new_leader_resumes_within_its_own_segment() -> None:
    with overlapping_segments() as site:
        assert [entry.end_offset for entry in site.entries] == [3, 6, 9, 10, 13, 16, 19]
        assert site.read() == list(range(22))


@story
def kafka_15479_overlaps_and_epochs_count_once_towards_retention() -> None:
    with overlapping_segments() as site:
        size_bytes = sum(one.size_bytes for one in site.audit.batches(site.log)[3:])
        site.configure({"retention.bytes": str(size_bytes + 1)})
        assert site.log.log_start_offset == 0
        site.configure({"retention.bytes": str(size_bytes)})
        assert site.log.log_start_offset == site.entries[0].start_offset == 3


@story
def kafka_16890_a_new_replica_copies_only_the_local_part_and_gets_all_epochs() -> None:
    with overlapping_segments() as site:
        site.delete_records(4)
        site.configure({"local.retention.bytes": "-2"})
        reassign(site, (1,))
        site.wait(lambda: partition_of(site).replicas == (1,), "move")
        site.fill(0)
        assert (site.log.log_start_offset, site.log.local_start_offset) == (4, 19)
        check_replicas([site.log], site.audit)
        assert site.read(4) == list(range(4, 22))


@story
def kafka_15351_16146_the_log_start_survives_elections_and_restarts_without_the_store() -> None:
    with site_of(2, 3) as site:
        site.fill(10)
        site.store.hangs = lambda _: True
        site.restart(site.leader)
        site.fill(1)
        (crashed := site.leader).lose_power()
        site.start(crashed)
        site.fill(1)
        assert [log_of(broker).log_start_offset for broker in site.brokers[1:]] == [0, 0]
        assert log_of(site.brokers[1]).local_start_offset == 9
        assert site.read(9) == [9, 10, 11]


@story
def kafka_15352_the_log_start_is_durable_on_all_replicas_before_objects_are_deleted() -> None:
    with site_of(2, 3) as site:
        site.fill(10)
        site.world.cuts.add(("broker2", "broker3"))
        site.result_of(configure(Client([1]), {"retention.bytes": "300"}))
        site.world.after(2, site.world.cuts.clear)
        site.wait(lambda: site.store.requests["delete"], "delete")
        site.store.hangs = lambda _: True
        for broker in site.brokers[1:]:
            broker.lose_power()
        site.start(*site.brokers)
        assert [log_of(broker).log_start_offset for broker in site.brokers[1:]] == [3, 3]


@story
def kafka_16511_retention_leaves_no_segment_of_any_epoch() -> None:
    with overlapping_segments() as site:
        site.delete_records(12)
        site.fail("fails", "delete")
        site.configure({"retention.ms": "1000"})
        site.restart(site.leader)
        site.store.heal()
        left = {"owner", f"{folder_of(site.log)}/head"}
        site.wait(lambda: site.store.objects.keys() == left, "delete all segments")


@story
def kafka_15130_a_topic_that_was_deleted_without_the_store_leaves_no_object() -> None:
    with site_of(2) as site:
        site.fill(20)
        unknown = "topics/00000000-0000-0000-0000-000000000777-0/head"
        site.store.objects[unknown], site.store.after_change = b"", bool
        site.fail("fails")
        site.stop(site.leader)
        site.result_of(delete_topic(Client([1])))
        site.restart(site.brokers[0])
        site.store.heal()
        site.world.run(3)
        assert site.store.objects.keys() == {"owner", unknown}


@story
def kafka_15181_15260_nothing_acts_before_the_head_is_loaded() -> None:
    with site_of(1) as site:
        site.fill(10)
        before = dict(site.store.objects)
        site.fail("fails", "read", "/head")
        site.restart(site.leader)
        site.configure({"retention.bytes": "300"})
        site.fill(10)
        assert site.store.objects == before
        assert (site.log.log_start_offset, site.log.local_start_offset) == (0, 9)
        site.store.heal()
        site.wait(lambda: site.log.log_start_offset == 15, "apply retention")


@story
def a_quiet_topic_moves_to_the_store_and_then_costs_no_writes() -> None:
    with site_of(1, 2, settings={**ON, "local.retention.ms": "100"}) as site:
        site.fill(1)
        assert [log_of(broker).size_bytes for broker in site.brokers] == [0, 0]
        site.store.requests.clear()
        site.world.run(3)
        assert site.store.requests.keys() <= {"read", "list"}
        assert site.read() == [0]


@story
def tiering_is_turned_on_paused_off_and_on_again() -> None:
    with site_of(1, 2, settings={}) as site:
        site.fill(10)
        site.configure(ON)
        site.configure({"remote.log.copy.disable": "true", "local.retention.bytes": "-2"})
        site.fill(10)
        assert site.entries[-1].end_offset == site.log.local_start_offset == 9
        assert site.read() == list(range(20))
        site.configure(OFF)
        assert [log_of(broker).log_start_offset for broker in site.brokers] == [9, 9]
        assert len(site.store.objects) == 2
        site.configure({**ON, **SMALL, "remote.log.copy.disable": "false"})
        assert site.log.local_start_offset == 18
        assert site.read(9) == list(range(9, 20))


@story
def a_lost_head_is_an_error_until_it_is_back_or_its_records_are_given_up() -> None:
    with site_of(1) as site:
        site.fill(10)
        objects, path = site.store.objects, f"{folder_of(site.log)}/head"
        head, site.store.after_change = objects.pop(path), bool
        before = set(objects)
        site.fill(3)
        assert f"{path} is missing, with offsets 0 to 8" in site.status(site.leader).problem
        assert objects.keys() >= before
        objects[path] = head
        site.fill(0)
        assert site.read() == list(range(13))
        objects[path] = head  # An old copy.
        site.fill(3)
        assert "topics trim numbers -p 0 --before 12" in site.status(site.leader).problem
        site.delete_records(12)
        site.fill(0)
        assert [(one.start_offset, one.end_offset) for one in site.entries] == [(12, 15)]


@story
def a_broker_needs_the_flag_until_tiering_is_turned_off_even_if_the_store_is_lost() -> None:
    with site_of(1, 2) as site:
        site.fill(10)
        site.stop(follower := site.brokers[1])
        del follower.properties[URL]
        assert "numbers-0, have records in remote storage" in site.refusal(follower)
        follower.properties[URL] = site.store.name
        site.store.objects.clear()
        site.start(follower)
        site.fill(3)
        assert "is empty, but this broker has records" in site.status(site.leader).problem
        site.configure(OFF)
        del follower.properties[URL]
        site.restart(follower)
        assert site.read(9) == [9, 10, 11, 12]


@story
def retention_goes_on_without_a_remote_part_and_without_a_follower() -> None:
    with site_of(1, 2, settings={**ON, "retention.bytes": "600"}) as site:
        site.fail("fails")
        site.fill(13)
        assert site.log.log_start_offset == 3
        site.store.heal()
        site.fill(0)
        site.brokers[1].kill()
        site.configure({"retention.bytes": "200"})
        site.wait(lambda: site.entries[0].start_offset == 9, "delete objects")


@story
def the_objects_of_deleted_records_do_not_wait_for_a_sweep() -> None:
    with site_of(1) as site:
        site.fill(13)
        site.fail("fails", "list")
        site.delete_records(12)
        left = {"owner", f"{folder_of(site.log)}/head"}
        site.wait(lambda: site.store.objects.keys() == left, "delete the objects")


@story
def lost_objects_are_noticed_without_a_reader_and_can_be_given_up() -> None:
    with site_of(1) as site:
        site.fill(13)
        site.store.after_change = bool
        for path in (
            f"{site.entries[0].stem}.log",
            site.audit.head(folder_of(site.log)).pages[0].path,
        ):
            del site.store.objects[path]
            site.restart(site.leader)
            site.fill(0)
            assert f"{path} is missing" in site.status(site.leader).problem
        site.delete_records(9)
        site.fill(0)
        assert not site.status(site.leader).problem
        assert not site.audit.strays()


@story
def a_sweep_forgets_an_object_soon_after_it_is_put_back() -> None:
    with site_of(1) as site:
        site.fill(4)
        site.store.after_change = bool
        content = site.store.objects.pop(path := f"{site.entries[0].stem}.log")
        site.world.run(30)
        assert f"{path} is missing" in site.status(site.leader).problem
        site.store.objects[path] = content
        site.fill(0)
        assert not site.status(site.leader).problem


@story
def a_sweep_of_an_unmounted_store_reports_no_lost_object() -> None:
    with site_of(1) as site:
        site.fill(4)
        site.store.objects.clear()
        site.world.run(10)
        assert "is missing" not in site.status(site.leader).problem


@story
def a_follower_with_another_store_says_so_and_keeps_its_segments() -> None:
    with site_of(1, 2) as site:
        follower = site.brokers[1]
        follower.properties[URL] = "sim://other"
        site.restart(follower)
        site.fill(10)
        assert "the same --remote-storage" in site.status(follower).problem
        assert log_of(follower).local_start_offset == 0


@story
def a_leader_with_an_unused_store_uploads_nothing_until_it_has_the_right_store() -> None:
    with site_of(2) as site:
        leader = site.leader
        leader.properties[URL] = "sim://mistyped"
        site.restart(leader)
        site.fill(10)
        assert "is not the store that this cluster's" in site.status(leader).problem
        assert not cast(Any, leader.node).tiering.store.objects
        assert site.log.local_start_offset == 0
        leader.properties[URL] = site.store.name
        site.restart(leader)
        site.fill(0)
        assert site.log.local_start_offset == 9
        assert site.read() == list(range(10))


@story
def a_store_that_was_claimed_before_any_topic_was_tiered_gets_no_upload() -> None:
    with site_of(2, settings={}) as site:
        leader = site.leader
        leader.properties[URL] = "sim://mistyped"
        site.restart(leader)
        site.fill(10)
        site.configure(ON)
        assert "is not the store that this cluster's" in site.status(leader).problem
        assert cast(Any, leader.node).tiering.store.objects.keys() == {"owner"}
        assert site.log.local_start_offset == 0


@story
def nothing_is_uploaded_until_the_controller_has_recorded_the_store() -> None:
    with patch.object(service, "decide_store", return_value=[]) as decide, site_of(2) as site:
        site.fill(10)
        assert "the controller has not recorded" in site.status(site.leader).problem
        assert site.store.objects.keys() == {"owner"}
        decide.side_effect = decide_store
        site.fill(0)
        assert site.log.local_start_offset == 9


@story
def a_lost_store_is_replaced_once_tiering_is_off() -> None:
    with site_of(1) as site:
        site.fill(10)
        site.store.after_change = bool
        site.store.objects.clear()
        site.configure(OFF)
        site.restart(site.leader)
        site.fill(0)  # The controller records the new store.
        site.configure(ON)
        site.fill(10)
        assert not site.status(site.leader).problem
        assert site.log.local_start_offset == 18
        assert site.read(9) == list(range(9, 20))


@story
def a_cluster_whose_prefix_was_taken_over_changes_no_record_there() -> None:
    with site_of(1, count=2) as site:
        site.fill(10)
        cluster_id = cast(Any, site.leader.node).directory.cluster_id
        take_over(cast(Any, site.store), old_cluster_id=cluster_id, new_cluster_id="recovered")
        before = dict(site.store.objects)
        site.delete_records(6)
        site.fill(0)
        site.fill(6)
        site.result_of(delete_topic(Client([1])))
        site.stop(site.brokers[1])
        assert "belongs to cluster recovered" in site.refusal(site.brokers[1])
        site.world.run(2)
        assert site.store.objects == before


@story
def a_deposed_leader_does_not_sweep_the_objects_of_its_successor() -> None:
    with site_of(2, 3) as site:
        site.fill(10)
        site.world.cuts |= {("broker1", "broker2"), ("broker2", "broker1")}
        site.store.hangs = lambda host: host == "broker2"
        site.wait(lambda: partition_of(site).leader == 3, "elect")
        site.fill(10)
        site.store.heal()
        site.world.run(2)
        assert "but this broker leads in epoch 0" in site.status(site.brokers[1]).problem
        assert site.read() == list(range(20))


@story
def diverged_records_are_kept_until_an_operator_discards_them() -> None:
    with site_of(2, 3, settings={**ON, "unclean.leader.election.enable": "true"}) as site:
        _, first, second = site.brokers
        site.fill(4)
        site.stop(second)
        site.fill(9)
        site.stop(first)
        site.start(second)
        site.fill(12)
        assert site.read() == [0, 1, 2, 3, *range(13, 25)]
        site.delete_records(15)
        site.fill(0)
        folder = folder_of(site.log)
        assert [one.start_offset for one in site.audit.aside(folder)] == [3, 6, 9]
        assert site.status(second).aside_bytes
        del site.store.objects[site.audit.head(folder).aside[0].path]
        site.wait(lambda: len(site.store.objects) == 2, "discard them")


@story
def a_damaged_segment_is_not_uploaded() -> None:
    with site_of(1, settings={}) as site:
        site.fill(10)
        (file := site.log.segments[1].log).pwrite(b"?", 67)
        site.configure(ON)
        assert f"{file.path} is damaged" in site.status(site.leader).problem
        assert site.log.local_start_offset == 3


@story
def uploads_keep_to_their_rate() -> None:
    with site_of(1) as site:
        site.leader.properties["remote.log.manager.copy.max.bytes.per.second"] = "210"
        site.restart(site.leader)
        site.fill(30)
        assert 2 <= len(site.entries) <= 3


def main() -> None:
    logging.disable()
    for one in STORIES:
        if all(word in one.__name__ for word in sys.argv[1:]):
            try:
                one()
            except AssertionError:
                traceback.print_exc()
                print(f"{one.__name__}: failed")
            else:
                print(f"{one.__name__}: passed")


if __name__ == "__main__":
    main()
