"""Rates count records and not transaction markers, or else say that they are upper bounds."""

from contextlib import closing
from uuid import uuid4

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition, last_stable_offsets
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, describe_topic, with_new_topic
from flowlog.console import markers
from flowlog.console.catalog import CatalogCache
from flowlog.console.markers import Advance, MarkerCounter
from flowlog.console.sample import take_sample
from flowlog.console.sampler import _numbers
from tests.console.world import commit, write
from tests.e2e.zombies.raw_producer import RawProducer
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e


def watched_partition(cluster):
    """A new partition with one plain record, and a counter that watches it from offset 0."""
    part, counter = Partition(f"rates-{uuid4().hex}", 0), MarkerCounter(cluster)
    create_topic(cluster, NewTopic(part.topic, 1))
    [found] = with_new_topic(cluster, lambda: describe_topic(cluster, part.topic)).partitions
    write(cluster, part.topic, OutgoingRecord(None, b"plain"))
    counter.watch({part: 0}, {part: found.leader})
    return part, counter


def transact(cluster, part, count, value=b"x"):
    """After the plain record at 0, the records get the odd offsets and the markers the even ones."""
    with closing(RawProducer(cluster.settings.bootstrap, part.topic, 1)) as producer:
        producer.start()
        for _ in range(count):
            producer.transact(part.topic, 0, value)
    wait_until(
        lambda: last_stable_offsets(cluster, [part])[part] == 1 + 2 * count, what="the markers"
    )


def test_every_range_has_its_records_and_only_transactions_cause_a_fetch(each_broker, monkeypatch):
    cluster = Cluster(ClientSettings(each_broker.bootstrap, timeout_s=60))
    part, counter = watched_partition(cluster)
    with monkeypatch.context() as patch:
        patch.setattr(markers, "ROUNDS", 0)
        [tally] = counter.count([Advance(part, 0, 1)]).values()
    assert (tally.records, tally.is_exact) == (1, True)

    transact(cluster, part, 4)
    ranges = [(6, 9), *((start, end) for end in range(10) for start in range(end))]
    for one, tally in counter.count(Advance(part, *one) for one in ranges).items():
        expected = len({0, 1, 3, 5, 7}.intersection(range(one.start, one.end)))
        assert (tally.records, tally.is_exact) == (expected, True), one


def test_beyond_the_budget_a_count_is_an_upper_bound(each_broker):
    cluster = Cluster(ClientSettings(each_broker.bootstrap, timeout_s=60))
    part, counter = watched_partition(cluster)
    transact(cluster, part, 6, b"x" * 200_000)
    [tally] = counter.count([Advance(part, 1, 13)]).values()
    assert (tally.records, tally.is_exact) == (8, False)


@pytest.mark.parametrize(("rounds", "written", "read"), [(4, 3, 2), (0, 6, 4)])
def test_a_sample_has_the_rates_of_topics_and_groups(cluster, monkeypatch, rounds, written, read):
    monkeypatch.setattr(markers, "ROUNDS", rounds)
    part, _ = watched_partition(cluster)
    name, is_bound = part.topic, not rounds
    commit(cluster, name, name, 1)
    catalog = CatalogCache(cluster.settings).read()
    before = take_sample(cluster, catalog, None)
    transact(cluster, part, 3)
    commit(cluster, name, name, 5)
    after = take_sample(cluster, catalog, before)
    span_s, group = after.ends_s - before.ends_s, after.groups[name]
    assert after.rate_of(name) == {"rate": written / span_s, "is_rate_bound": is_bound}
    assert (group.rate, group.is_rate_bound) == (read / span_s, is_bound)
    assert (("written_is_bound", name) in _numbers(after)) == is_bound
