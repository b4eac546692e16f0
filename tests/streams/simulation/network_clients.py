"""A worker's clients on a `Network`. They wait, time out and give up as those of the direct transport."""

from contextlib import contextmanager
from functools import partial
from math import inf

from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.settings import Address
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import BY_KEY, Broker, CommitRefusedError
from flowlog.streams.transports.direct.sender import ABORT_WAIT_S
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.machine import Killed
from flowlog.streams.transports.memory.output import MemoryOutput
from flowlog.streams.transports.memory.readers import MemoryInput, MemoryReader
from flowlog.streams.transports.memory.transport import MemoryTransport
from flowlog.streams.transports.shared.producer_rules import START_WAIT_S
from tests.streams.simulation.network import BROKERS

TIMEOUT_S, QUICK_TIMEOUT_S, STALL_S = 10, 2, 0.5


class NetworkTransport(MemoryTransport):
    """The clients of the worker on one host."""

    def __init__(self, cluster, network, host):
        super().__init__(cluster)
        self.cluster, self.network, self.host = cluster, network, host
        self.failed_s = -inf
        """When a request last got no response. A member's heartbeats notice that too."""
        self._is_in_background = False
        self._run_background = self.machine.run_background
        self.machine.run_background = self._step_background

    def open_admin(self, *, is_quick=False):
        return NetworkAdmin(self, QUICK_TIMEOUT_S if is_quick else TIMEOUT_S)

    def open_output(self, app, *, is_transactional, stop, fixed_id=""):
        return NetworkOutput(self, app, stop)

    def open_input(self, terms, stop):
        return NetworkInput(self, terms, stop)

    def serves(self, *keys):
        return all(self.network.serves(self.host, key) for key in keys)

    def has_contact(self):
        return any(self.network.connects(self.host, broker) for broker in BROKERS)

    def wait(self, is_done, give_up):
        """Whether it is done. The worker's background work goes on meanwhile, and never waits itself."""
        while not is_done():
            self.failed_s = self.clock.now_s
            if self._is_in_background or give_up():
                return False
            self.clock.sleep(STALL_S)
            if self.machine.is_dead:
                raise Killed
            self._step_background()
        return True

    def request(self, is_served, timeout_s):
        end_s = self.clock.now_s + timeout_s
        if not self.wait(is_served, lambda: self.clock.now_s >= end_s):
            raise ClientError("no response", code=TIMED_OUT)

    @contextmanager
    def in_background(self):
        before, self._is_in_background = self._is_in_background, True
        try:
            yield
        finally:
            self._is_in_background = before

    def _step_background(self):
        with self.in_background():
            self._run_background()


class NetworkAdmin(MemoryAdmin):
    def __init__(self, transport, timeout_s):
        super().__init__(transport.cluster, transport.machine, transport.settings)
        self._transport, self._network, self._timeout_s = transport, transport.network, timeout_s

    def _ask(self, *keys):
        transport = self._transport
        is_served = partial(transport.serves, *keys) if keys else transport.has_contact
        transport.request(is_served, self._timeout_s)

    def _ask_leaders(self, parts):
        self._ask(*[(part.topic, part.number) for part in parts])

    def in_background(self, call):
        with self._transport.in_background():
            return super().in_background(call)

    def needed_brokers(self, topics, group, transactional_id):
        parts = [(part.topic, part.number) for part in self.partitions(topics)]
        numbers = {self._network.leader(key).broker for key in (*parts, group, transactional_id)}
        return {Broker(number, Address("broker", number)) for number in numbers}

    def silent_brokers(self, brokers):
        host = self._transport.host
        return {broker for broker in brokers if not self._network.connects(host, broker.node_id)}

    def running_brokers(self, brokers):
        self._transport.request(lambda: self._network.has_quorum, self._timeout_s)
        return {broker for broker in brokers if broker.node_id not in self._network.down_since_s}

    def partition_counts(self):
        self._ask()
        return super().partition_counts()

    def describe_topics(self, names):
        self._ask()
        return super().describe_topics(names)

    def offset_ranges(self, parts):
        self._ask_leaders(parts)
        return super().offset_ranges(parts)

    def end_offsets(self, parts):
        self._ask_leaders(parts)
        return super().end_offsets(parts)

    def stable_offsets(self, parts):
        self._ask_leaders(parts)
        return super().stable_offsets(parts)

    def append(self, topic, rows):
        self._ask((topic, 0))
        super().append(topic, rows)

    def describe_group(self, group):
        self._ask(group)
        return super().describe_group(group)

    def commits(self, group, parts=None, **options):
        self._ask(group)
        return super().commits(group, parts, **options)

    def open_reader(self, *, is_strict=False, is_sparse=False, logs_gaps=True):
        return NetworkReader(self._transport)


class NetworkReader(MemoryReader):
    def __init__(self, transport):
        super().__init__(transport.cluster, transport.machine)
        self._transport = transport

    def poll(self, timeout_s, *, limit):
        self.paused = {part for part in self._positions if not self._transport.serves(part)}
        return super().poll(timeout_s, limit=limit)


class NetworkInput(MemoryInput):
    def __init__(self, transport, terms, stop):
        self._transport, self._network, self._closed_s = transport, transport.network, inf
        super().__init__(transport.cluster, transport.machine, transport.settings, terms, stop)

    def poll(self, timeout_s, **options):
        self._note_cuts()
        return super().poll(timeout_s, **options)

    def connection_lost_s(self, part):
        return self._network.timed_out_s.get(self._network.leader(part).broker, -inf)

    def committed(self, parts):
        self._transport.request(self._has_coordinator, TIMEOUT_S)
        return super().committed(parts)

    def close(self):
        self._closed_s = min(self._closed_s, self._network.now_s)
        if self._has_coordinator():
            super().close()

    def _has_coordinator(self):
        return self._transport.serves(self.group_id)

    def _note_cuts(self):
        parts = self._reader._positions
        self.cut_off = {part for part in parts if not self._transport.serves(part)}
        if self._transport.has_contact():
            self.leader_epochs = {part: self._network.leader(part).epoch for part in parts}
        if self.cut_off or not self._has_coordinator():
            self._transport.failed_s = self._network.now_s
        self.last_error_s = self._transport.failed_s

    def _follow_group(self, listener):
        if self._has_coordinator():
            super()._follow_group(listener)
            self._note_cuts()

    def _new_member(self):
        member = super()._new_member()
        member.silent_since_s = lambda: self._network.unheard_since_s(
            self._transport.host, self.group_id, min(self._machine.silent_since_s, self._closed_s)
        )
        return member


class GivenUpError(Exception):
    """Ends a commit whose `give_up` has become true."""


class NetworkOutput(MemoryOutput):
    """A transactional producer. A write or a commit may arrive, although its response does not."""

    def __init__(self, transport, app, stop):
        self._transport, self._network, self._stop = transport, transport.network, stop
        name = transport.cluster.new_id("producer")
        transport.request(partial(transport.serves, name), START_WAIT_S)
        super().__init__(transport.cluster, transport.machine, name, app)
        self._unsent, self._unacknowledged, self._give_up = [], set(), bool

    def send(self, topic, rows, partition=BY_KEY):
        for row in rows:
            count = len(self._cluster.topics[topic])
            part = topic, partition_of(row[0] or b"", count) if partition == BY_KEY else partition
            self._unsent.append((part, row))
            self._unacknowledged.add(part)
        self._deliver()
        return []

    def commit(self, offsets, member, give_up):
        def is_flushed():
            self._deliver()
            return self._transport.serves(*self._unacknowledged, *coordinators)

        coordinators, self._give_up = (self.transactional_id, member.group_id), give_up
        try:
            self._wait(is_flushed)
            self._unacknowledged.clear()
            return super().commit(offsets, member, give_up)
        except GivenUpError:
            return False

    def roll_back(self):
        self._unsent, self._unacknowledged = [], set()
        if self._transaction is not None and not self._machine.is_dead:
            if self._reaches(self.transactional_id, ABORT_WAIT_S):
                super().roll_back()
            else:  # The transaction stays open.
                self._transaction, self._is_broken = None, True

    def replace_failed_producer(self):
        if self._is_broken:
            self._require(self.transactional_id)
            super().replace_failed_producer()

    def end_transaction_of(self, transactional_id):
        self._require(transactional_id)
        super().end_transaction_of(transactional_id)

    def _delivers(self, key):
        broker = self._network.leader(key).broker
        return self._network.has_quorum and self._network.delivers(self._transport.host, broker)

    def _deliver(self):
        """Write what gets through. A producer learns that it is fenced only from a response."""
        if self._transaction is None or not self._is_fenced or self._transport.has_contact():
            self._begin()
            unsent, self._unsent = self._unsent, []
            open_parts = {part for part, _ in unsent if self._delivers(part)}
            for part, row in unsent:
                if part in open_parts:
                    self._cluster.write(part[0], row, part[1], self._transaction, self._writer)
                else:
                    self._unsent.append((part, row))

    def _end(self, *, is_aborted):
        if is_aborted:
            return super()._end(is_aborted=True)
        self._wait(partial(self._delivers, self.transactional_id))
        self._begin()
        super()._end(is_aborted=False)
        self._wait(partial(self._transport.serves, self.transactional_id))
        if self._is_fenced:
            raise ClientError("the outcome of a commit is unknown", code=TIMED_OUT)

    def _wait(self, is_done):
        if not self._transport.wait(is_done, self._give_up):
            raise GivenUpError

    def _require(self, key):
        if not self._reaches(key, START_WAIT_S):
            raise CommitRefusedError(f"no response for {key}")

    def _reaches(self, key, wait_s):
        started_s = self._network.now_s

        def give_up():
            limit_s = ABORT_WAIT_S if self._stop.is_set() else wait_s
            return self._network.now_s >= started_s + limit_s

        return self._transport.wait(partial(self._transport.serves, key), give_up)
