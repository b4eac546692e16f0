"""What `ports` promises. Both clients on a broker, and the cluster in memory, pass the same tests."""

import threading
from contextlib import ExitStack, closing
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.bounded import BoundedReader, stable_ranges
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import OFFSET_UNKNOWN, CommitRefusedError, Committed, GroupTerms
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.transports.direct.transport import DirectTransport
from flowlog.streams.transports.kafka.transport import KafkaTransport
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport
from tests.waiting import wait_until

PATIENCE_S = 60
POLL_S = 0.02


def row(value, key=b"k"):
    return key, value, 5, None, None


class Received:
    """All that a reader has polled."""

    def __init__(self, reader):
        self.reader = reader
        self.messages = {}
        self.ends = {}

    def poll(self):
        polled = self.reader.poll(POLL_S, limit=100)
        for part, batch in polled.batches.items():
            self.messages.setdefault(part, []).extend(batch)
        self.ends.update(polled.ends)

    def until(self, condition):
        wait_until(condition, step=self.poll, deadline_s=PATIENCE_S)

    def read_to(self, part, end):
        """Poll until this end is reported; return offset and value of the new messages."""
        self.until(lambda: self.ends.get(part) == end)
        del self.ends[part]
        return [(one.offset(), one.value()) for one in self.messages.pop(part, [])]


class Member(Received):
    """A `GroupListener` that takes all that it is given."""

    def __init__(self, reader, paused):
        super().__init__(reader)
        self.owned = {}
        self.before_revoking = lambda parts: None
        self._paused = paused
        reader.subscribe(self)

    def before_assigned(self, parts):
        return parts

    def on_assigned(self, partitions):
        self.owned.update({(one.topic, one.partition): one for one in partitions})
        return [part for part in self._paused if part in self.owned]

    def on_revoked(self, partitions):
        self.before_revoking(partitions)
        for part in partitions:
            self.owned.pop(part, None)

    def on_lost(self):
        self.owned.clear()

    def commit(self, output, *offsets):
        assert output.commit(offsets, self.reader, lambda: False)


class Site:
    """An app's topics, each with two partitions, and clients that close with the test."""

    def __init__(self, transport, stack):
        self.name = f"app-{uuid4().hex[:12]}"
        self.input, self.out = f"{self.name}-in", f"{self.name}-out"
        self.changelog = f"{self.name}-counts-changelog"
        self.first, self.second = (self.input, 0), (self.input, 1)
        app = fl.App(self.name)
        out = app.topic(self.out, value=int, config={"max.message.bytes": "10000"})
        app.topic(self.input, value=str).count(name="counts").to(out)
        self.transport, self._stack = transport, stack
        self.topics = AppTopics(transport.open_admin(), app.topology(), partitions=2)
        self.view = transport.open_admin()
        self._plain = None

    def output(self, *, is_transactional=True):
        stop = threading.Event()
        output = self.transport.open_output(self.name, is_transactional=is_transactional, stop=stop)
        return self._closing(output)

    def join(self, *, paused=(), waits=True):
        reader = self.transport.open_input(GroupTerms.of(self.topics.topology), threading.Event())
        member = Member(self._closing(reader), paused)
        member.until(lambda: not waits or len(member.owned) == 2)
        return member

    def write(self, member, part, *values):
        """Without a transaction."""
        self._plain = self._plain or self.output(is_transactional=False)
        assert not self._plain.send(part[0], [*map(row, values)], part[1])
        member.commit(self._plain)

    def reader(self, offsets):
        reader = self._closing(self.view.open_reader(is_strict=True))
        reader.assign(offsets)
        return Received(reader)

    def ends(self, part):
        """The last stable offset and the high watermark."""
        one = Partition(*part)
        return self.view.stable_offsets([one])[one], self.view.end_offsets([one])[one]

    def wait_for_ends(self, part, stable_offset, end_offset):
        wait_until(lambda: self.ends(part) == (stable_offset, end_offset))

    def _closing(self, client):
        return self._stack.enter_context(closing(client))


KAFKA = pytest.mark.e2e, pytest.mark.thorough


@pytest.fixture(
    params=[
        "memory",
        "memory, classic",
        pytest.param("kafka", marks=KAFKA),
        pytest.param("kafka, classic", marks=KAFKA),
        pytest.param("direct", marks=KAFKA),
        pytest.param("direct, classic", marks=KAFKA),
        pytest.param("direct, Apache Kafka", marks=pytest.mark.kafka),
        pytest.param("direct, older Apache Kafka, classic", marks=pytest.mark.kafka),
    ]
)
def site(request):
    is_classic = request.param.endswith("classic")
    if request.param.startswith("memory"):
        transport = MemoryTransport(cluster := MemoryCluster(is_incremental=not is_classic))
        cluster.trims = True
    else:
        broker = "kafka" if "Apache" in request.param else "flowlog_broker"
        broker = "older_kafka" if "older" in request.param else broker
        classic = {"group.protocol": "classic", "heartbeat.interval.ms": "100"}
        bootstrap = request.getfixturevalue(broker).bootstrap
        settings = ClientSettings(bootstrap=bootstrap, properties=classic if is_classic else {})
        transport = (DirectTransport if "direct" in request.param else KafkaTransport)(settings)
    with ExitStack() as stack:
        yield Site(transport, stack)


# Reading in a group


def test_a_member_gets_records_whole_and_in_order_and_then_the_end(site):
    member, output = site.join(), site.output(is_transactional=False)
    assert member.reader.is_assigned
    assert member.reader.member_id()
    assert member.read_to(site.first, 0) == []
    headers = [("a", b"1"), ("a", None)]
    rows = [(b"k", b"v", 7, headers, None), (None, None, 6, None, None), (b"", b"", 8, None, None)]
    output.send(site.input, rows, 0)
    member.commit(output)
    member.until(lambda: member.ends.get(site.first) == 3)
    messages = member.messages[site.first]
    assert [(m.key(), m.value(), m.timestamp()[1], m.headers(), None) for m in messages] == rows
    assert [(m.topic(), m.partition(), m.offset()) for m in messages] == [
        (site.input, 0, offset) for offset in range(3)
    ]
    assert member.reader.seen_ends([site.first]) == {site.first: 3}


def test_a_paused_partition_gives_nothing_and_loses_nothing(site):
    member = site.join(paused=[site.first])
    for offset, value in enumerate([b"paused from the start", b"paused later"]):
        site.write(member, site.first, value)
        site.write(member, site.second, b"other")
        assert member.read_to(site.second, offset + 1) == [(offset, b"other")]
        assert site.first not in {*member.messages, *member.ends}
        member.reader.resume([site.first])
        assert member.read_to(site.first, offset + 1) == [(offset, value)]
        member.reader.pause([site.first])
    member.reader.resume([site.first])
    assert member.read_to(site.first, 2) == [], "the end is reported again"


def test_a_seek_delivers_records_and_the_end_again(site):
    member = site.join()
    site.write(member, site.first, b"a", b"b")
    everything = member.read_to(site.first, 2)
    assert everything == [(0, b"a"), (1, b"b")]
    for offset, expected in (1, everything[1:]), (2, []), (OFFSET_UNKNOWN, everything):
        member.reader.read_again({site.first: offset})
        assert member.read_to(site.first, 2) == expected


def test_a_partition_moves_with_the_offset_that_its_owner_commits_last(site):
    old, output = site.join(), site.output()
    assert {(one.offset, one.metadata or None) for one in old.owned.values()} == {
        (OFFSET_UNKNOWN, None)
    }
    for part in site.first, site.second:
        site.write(old, part, b"a", b"b")
    old.before_revoking = lambda parts: old.commit(output, *(Committed(*p, 1, "m") for p in parts))
    new = site.join(waits=False)
    new.until(lambda: old.poll() or (len(old.owned), len(new.owned)) == (1, 1))
    old.before_revoking = lambda parts: None
    [(part, given)] = new.owned.items()
    assert part not in old.owned
    assert given == Committed(*part, 1, "m")
    assert new.read_to(part, 2) == [(1, b"b")]
    assert old.reader.member_id() != new.reader.member_id()
    new.reader.close()
    assert not new.owned, "closing revokes"
    old.until(lambda: len(old.owned) == 2)


# Transactions


def test_rows_and_offsets_appear_together_and_a_marker_takes_an_offset(site):
    member, output, part = site.join(), site.output(), (site.out, 1)
    out = site.reader({part: 0})
    output.send(site.out, [row(b"a"), row(b"b")], 1)
    site.wait_for_ends(part, 0, 2)
    assert out.read_to(part, 0) == []
    assert not output.is_expiring()
    assert site.view.commits(site.name, [site.first]) == []
    position = TaskPosition(stream_time_ms=7, offset=3)
    entry = Committed(*site.first, 3, encode_position(position))
    member.commit(output, entry)
    assert out.read_to(part, 3) == [(0, b"a"), (1, b"b")]
    assert site.ends(part) == (3, 3)
    found, missing = member.reader.committed([site.first, site.second])
    assert (found, missing.offset) == (entry, OFFSET_UNKNOWN)
    assert site.view.commits(site.name, [site.first, site.second]) == [entry]
    assert site.view.positions(site.name) == {site.first: position}


def test_rows_that_are_rolled_back_are_never_read(site):
    member, output = site.join(), site.output()
    output.send(site.input, [row(b"lost")], 0)
    site.wait_for_ends(site.first, 0, 1)
    output.roll_back()
    output.send(site.input, [row(b"kept")], 0)
    member.commit(output)
    assert member.read_to(site.first, 4) == [(2, b"kept")]


def test_an_open_transaction_hides_later_records_but_not_the_high_watermark(site):
    member, output = site.join(), site.output()
    site.write(member, site.first, b"before")
    output.send(site.input, [row(b"open")], 0)
    site.wait_for_ends(site.first, 1, 2)
    site.write(member, site.first, b"after")
    assert member.read_to(site.first, 1) == [(0, b"before")]
    member.until(lambda: member.reader.seen_ends([site.first]) == {site.first: 3})
    assert site.first not in member.messages
    member.commit(output)
    assert member.read_to(site.first, 4) == [(1, b"open"), (2, b"after")]


def test_a_fenced_producer_commits_nothing_and_then_works_again(site):
    member, zombie, other = site.join(), site.output(), site.output()
    assert zombie.transactional_id not in ("", other.transactional_id)
    zombie.send(site.input, [row(b"lost")], 0)
    site.wait_for_ends(site.first, 0, 1)
    other.end_transaction_of(zombie.transactional_id)
    site.wait_for_ends(site.first, 2, 2)
    with pytest.raises(CommitRefusedError):
        member.commit(zombie, Committed(*site.second, 1, "lost"))
    zombie.roll_back()
    assert site.view.commits(site.name, [site.second]) == []
    zombie.replace_failed_producer()
    zombie.send(site.input, [row(b"kept")], 0)
    member.commit(zombie)
    assert member.read_to(site.first, 4) == [(2, b"kept")]


def test_closing_a_producer_aborts_its_transaction(site):
    output = site.output()
    output.send(site.input, [row(b"lost")], 0)
    site.wait_for_ends(site.first, 0, 1)
    output.close()
    assert site.reader({site.first: 0}).read_to(site.first, 2) == []


def test_a_member_that_has_left_cannot_commit(site):
    old, output = site.join(), site.output()
    old.reader.close()
    new = site.join()
    output.send(site.input, [row(b"lost")], 0)
    site.wait_for_ends(site.first, 0, 1)
    with pytest.raises(CommitRefusedError):
        old.commit(output, Committed(*site.second, 1, "lost"))
    output.roll_back()
    assert new.read_to(site.first, 2) == []
    assert site.view.commits(site.name, [site.second]) == []


def test_without_transactions_offsets_are_committed_and_no_marker_is_written(site):
    member, output = site.join(), site.output(is_transactional=False)
    assert output.transactional_id == ""
    output.send(site.out, [row(b"a")], 0)
    member.commit(output, entry := Committed(*site.first, 1, "m"))
    assert site.ends((site.out, 0)) == (1, 1)
    assert member.reader.committed([site.first]) == [entry]


# Writing


def test_a_key_chooses_the_partition(site):
    member, output = site.join(), site.output(is_transactional=False)
    keys = [b"%d" % number for number in range(8)]
    output.send(site.input, [row(key, key) for key in keys])
    member.commit(output)
    for number in 0, 1:
        own = [key for key in keys if partition_of(key, 2) == number]
        assert member.read_to((site.input, number), len(own)) == list(enumerate(own))


@pytest.mark.parametrize(("topic", "size_bytes"), [("input", 2_000_000), ("out", 20_000)])
def test_a_row_that_is_too_large_for_its_topic_is_handed_back(site, topic, size_bytes):
    """librdkafka learns the limit from a refused commit, so it may take a second attempt."""
    member, output, part = site.join(), site.output(), (getattr(site, topic), 0)
    large = row(bytes(size_bytes))

    def attempt():
        refused = output.send(part[0], [row(b"a"), large, row(b"b")], 0)
        member.commit(output)
        return refused

    try:
        refused = attempt()
    except CommitRefusedError:
        output.roll_back()
        refused = attempt()
    assert [(type(error), one) for error, one in refused] == [(RecordTooLargeError, large)]
    out = site.reader({part: 0})
    out.until(lambda: len(out.messages.get(part, ())) >= 2)
    assert [one.value() for one in out.messages[part]] == [b"a", b"b"]


# Reading outside the group


def test_a_changelog_is_read_from_an_offset_without_what_was_aborted(site):
    member, output = site.join(), site.output()
    part, other = (site.changelog, 0), (site.changelog, 1)
    output.send_to(*part, [(b"k", b"1", 5), (b"k", None, 6)])
    member.commit(output)
    output.send_to(*part, [(b"k", b"lost", 7)])
    site.wait_for_ends(part, 3, 4)
    output.roll_back()
    changes = site.reader({part: 1, other: 0})
    assert changes.read_to(part, 5) == [(1, None)]
    assert changes.reader.seen_ends([part]) == {part: 5}
    [found] = site.view.offset_ranges([Partition(*part)]).values()
    assert (found.start, found.end) == (0, 5)
    changes.reader.unassign(part)
    for one in part, other:
        output.send_to(*one, [(b"k", b"2", 8)])
    member.commit(output)
    assert changes.read_to(other, 2) == [(0, b"2")]
    assert part not in changes.messages


def test_the_topics_of_an_app_are_created_and_described(site):
    names = [site.input, site.out, site.changelog]
    assert set(names) <= set(site.view.partition_counts())
    found = site.view.describe_topics([*names, site.name + "-missing"])
    assert {name: one.partition_count for name, one in found.items()} == dict.fromkeys(names, 2)
    assert len({one.topic_id for one in found.values()}) == 3
    for name in site.input, site.changelog:
        assert (site.topics.ids[name], site.topics.counts[name]) == (found[name].topic_id, 2)
    site.topics.check()


# Bounded reads and administration


def bounded(site, start, end, **options):
    reader = BoundedReader(site.view, {Partition(*site.first): OffsetRange(start, end)}, **options)
    return [one.offset() for one in reader]


def test_a_bounded_read_waits_for_a_transaction_only_if_its_range_reaches_into_it(site):
    site.view.append(site.input, [row(b"0"), row(b"1")])
    output = site.output()
    output.send(site.input, [row(b"2")], 0)
    site.wait_for_ends(site.first, 2, 3)
    assert [one.end for one in stable_ranges(site.view, [Partition(*site.first)]).values()] == [2]
    assert (bounded(site, 0, 1), bounded(site, 1, 2)) == ([0], [1])
    with pytest.raises(ClientError) as caught:
        bounded(site, 0, 3, patience_s=0.1)
    assert caught.value.code == "TIMED_OUT"
    assert output.commit([], None, bool)
    assert bounded(site, 0, 4) == [0, 1, 2], "it ends at the marker"


def test_a_bounded_read_reports_the_records_that_its_partition_lacks(site):
    site.view.append(site.input, [row(b"")] * 5)
    site.view.delete_records({Partition(*site.first): 3})
    for start, end in (1, 5), (7, 9):
        with pytest.raises(ClientError, match=f"at offset {start}") as caught:
            bounded(site, start, end)
        assert caught.value.code == "RECORDS_DELETED"
    lost = {}
    assert bounded(site, 1, 5, on_deleted=lost.__setitem__) == [3, 4]
    assert list(lost.values()) == [OffsetRange(1, 3)]


def test_a_control_log_is_followed_and_starts_over_when_it_is_replaced(site):
    first, second = (ControlLog(site.view, f"{site.name}.log", int) for _ in range(2))
    assert second.read().entries == []
    first.append(1, "no entry")
    with closing(second):
        assert second.read().entries == [1]
        first.append(2)
        wait_until(lambda: second.poll() or second.entries == [1, 2])
        site.view.delete_topic(first.part.topic)
        wait_until(lambda: first.part.topic not in site.view.partition_counts())
        first.append(3, 4, 5, 6)
        assert second.read().entries == [3, 4, 5, 6]


def test_only_a_group_without_members_is_changed(site):
    admin, part, member = site.view, Partition(*site.first), site.join()
    assert [len(one.partitions) for one in admin.members(site.name)] == [2]
    with pytest.raises(ClientError) as caught:
        admin.delete_group(site.name)
    assert caught.value.code == "GROUP_NOT_EMPTY"
    member.reader.close()
    wait_until(lambda: not admin.members(site.name))
    admin.set_offsets(site.name, {part: 0}, {part: "note"})
    assert admin.commits(site.name) == [Committed(*site.first, 0, "note")]
    admin.delete_group(site.name)
    assert admin.commits(site.name) == []


@pytest.mark.parametrize("is_transactional", [True, False])
def test_offsets_that_exceed_a_brokers_largest_batch_are_committed(site, is_transactional):
    member = site.join()
    # Repeated entries make the commit as large as hundreds of partitions would.
    offsets = [
        Committed(*part, offset, "x" * 4000)
        for part in (site.first, site.second)
        for offset in range(1, 151)
    ]
    member.commit(site.output(is_transactional=is_transactional), *offsets)
    wait_until(lambda: [entry.offset for entry in site.view.commits(site.name)] == [150, 150])
