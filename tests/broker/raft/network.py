"""Real `Quorum`s on one event loop, with virtual time, files in memory and encoded requests."""

from __future__ import annotations

import asyncio
import random
import selectors
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import UUID

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.records import ProducerIdsRecord, decode_record
from flowlog.broker.controller.snapshot import Snapshot, SnapshotFolder, SnapshotId
from flowlog.broker.handlers import begin_quorum_epoch, end_quorum_epoch, fetch_snapshot, vote
from flowlog.broker.peers import Address, PeerError, PeerGoneError
from flowlog.broker.raft import quorum as quorum_module
from flowlog.broker.raft.machine import Key
from flowlog.broker.raft.quorum import Quorum
from flowlog.broker.raft.quorum_state import StateFile
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.records.batch import RecordBatchView
from flowlog.records.record import iter_records
from flowlog.wire import codec
from flowlog.wire.endpoints import NodeEndpoint
from flowlog.wire.fetch import FetchTopicResult, read_fetch_request, write_fetch_response
from tests.broker.storage.conftest import NOW_MS, LogHome
from tests.fakes.files import MemoryFiles

HANDLERS = {
    api.API_KEY: api.handle for api in (vote, begin_quorum_epoch, end_quorum_epoch, fetch_snapshot)
}
LATENCY_S = 0.001


class VirtualTime(selectors.SelectSelector):
    """A selector that advances the time instead of waiting, and a clock that shows it."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        self.now_s += (timeout or 0) + 1e-6
        return []

    def monotonic_ms(self) -> int:
        return int(self.now_s * 1000)

    def now_ms(self) -> int:
        return NOW_MS + self.monotonic_ms()


def address(node_id: int) -> Address:
    return Address("host", node_id)


def voter(node_id: int) -> Voter:
    return Voter(
        node_id, UUID(int=100 + node_id), (VoterEndpoint("CONTROLLER", *address(node_id)),)
    )


class Node:
    """A running `Quorum`. Its metadata is a list of numbers."""

    def __init__(
        self, network: Network, node_id: int, files: MemoryFiles, voters: Sequence[int]
    ) -> None:
        self.id, self.files = node_id, files
        self.numbers: list[int] = []
        self.remembered: list[str] = []
        self.flush_s = LATENCY_S
        config = LogConfig(segment_bytes=network.snapshot_bytes)
        log = LogHome(files, "/data/log").open(config=config)
        log.flush()
        self.quorum = Quorum(
            Key(node_id, voter(node_id).directory_id),
            {n: address(n) for n in voters},
            log,
            StateFile(files, log.directory),
            SnapshotFolder(files, log.directory),
            snapshot_bytes=network.snapshot_bytes,
            cluster_id="cluster",
            group_commit=self,  # type: ignore[arg-type]  # a test double
            clock=network.clock,
            remember_voters=self.remembered.append,
        )
        self.quorum.endpoints = (VoterEndpoint("CONTROLLER", *address(node_id)),)
        peers: Any = SimpleNamespace(
            at=lambda to: SimpleNamespace(address=to, call=partial(network.call, node_id, to.port)),
            close=lambda: None,
        )
        self.quorum._peers = self.quorum._fetching = peers
        self.task = asyncio.create_task(self.quorum.run(self))

    async def append(self, *numbers: int) -> None:
        for number in numbers:
            await self.quorum.append([ProducerIdsRecord(0, 0, number)])

    async def wait_flushed(self, log: PartitionLog, offset: int) -> None:
        async def flush() -> None:
            await asyncio.sleep(self.flush_s)
            log.flush()

        if log.recovery_point < offset:
            await asyncio.shield(flush())  # As in `GroupCommit`, it outlives its waiter.

    async def apply(self, batches: Sequence[RecordBatchView]) -> None:
        for batch in batches:
            for record in (
                () if batch.is_control else iter_records(batch, max_decompressed_bytes=999)
            ):
                decoded: Any = decode_record(record.value or b"")
                self.numbers.append(decoded.next_producer_id)

    async def load(self, snapshot: Any) -> None:
        self.numbers = [record.next_producer_id for record in snapshot.records]

    def snapshot(self, snapshot_id: SnapshotId) -> Snapshot:
        return Snapshot(snapshot_id, [ProducerIdsRecord(0, 0, n) for n in self.numbers], ())


class Network:
    """The nodes by id. A stopped node refuses connections; an isolated one is silent."""

    def __init__(self) -> None:
        self.clock = VirtualTime()
        self.nodes: dict[int, Node] = {}
        self.isolated: set[int] = set()
        self.requests: list[Any] = []
        self.snapshot_bytes = 1 << 20

    def start(
        self, node_id: int, files: MemoryFiles | None = None, voters: Sequence[int] = (1, 2, 3)
    ) -> Node:
        node = self.nodes[node_id] = Node(self, node_id, files or MemoryFiles(), voters)
        return node

    async def crash(self, node: Node) -> MemoryFiles:
        """Cut the power; return what is left on disk."""
        del self.nodes[node.id]
        files = node.files.crash_clone(random.Random(0))
        assert node.task.cancel(), node.task.exception()
        await asyncio.wait([node.task])
        return files

    async def start_three(self) -> list[Node]:
        """Three voters, the leader first."""
        nodes = [self.start(node_id) for node_id in (1, 2, 3)]
        await asyncio.sleep(2.1)
        leader = self.leader
        return sorted(nodes, key=lambda node: node is not leader)

    @property
    def leader(self) -> Node:
        [leader] = [
            n for n in self.nodes.values() if n.quorum.is_active and n.id not in self.isolated
        ]
        return leader

    async def call(
        self,
        sender: int,
        receiver: int,
        api_key: int,
        version: int,
        request: Any,
        *,
        timeout_s: float,
    ) -> Any:
        async def travel() -> None:
            await asyncio.sleep(LATENCY_S)
            if self.isolated & {sender, receiver}:
                await asyncio.sleep(timeout_s)
                raise PeerError("timed out")
            if receiver not in self.nodes:
                raise PeerGoneError("refused")

        assert sender != receiver
        assert request.cluster_id == "cluster"
        self.requests.append(request)
        await travel()
        body = codec.write_request(api_key, version, request)
        response = await self._serve(self.nodes[receiver], api_key, version, body)
        await travel()
        return codec.read_response(api_key, version, response)

    async def _serve(self, node: Node, api_key: int, version: int, body: bytes) -> bytes:
        quorum = node.quorum
        if api_key in HANDLERS:
            services = SimpleNamespace(cluster=node, clock=self.clock)
            request = codec.read_request(api_key, version, body)
            [row] = request.topics[0].partitions
            assert (
                row.partition if api_key == fetch_snapshot.API_KEY else row.partition_index
            ) == 0
            response = HANDLERS[api_key](request, SimpleNamespace(cluster=node, services=services))
            stored = StateFile(node.files, quorum.log.directory).read()
            assert stored == quorum.machine.state, "the state is written before the response"
            return codec.write_response(api_key, version, response)
        fetch = read_fetch_request(version, body)
        [topic] = fetch.topics
        assert (topic.partitions[0].index, fetch.session_epoch, fetch.replica_epoch) == (0, -1, -1)
        result = await quorum.on_fetch(fetch, topic.partitions[0])
        leader = quorum.leader_address
        buffers: Any = write_fetch_response(
            version,
            [FetchTopicResult(None, topic.topic_id, [result])],
            node_endpoints=[NodeEndpoint(quorum.leader_id, *leader)] if leader else [],
        )
        return b"".join(buffers)


def simulated(test: Callable[[Network], Awaitable[None]]) -> Callable[[], None]:
    """Run a test in virtual time, without threads, and with the same election timeouts each time."""

    async def inline(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    async def main(network: Network) -> None:
        async with asyncio.timeout(60):
            await test(network)
            for node in list(network.nodes.values()):
                await network.crash(node)

    def run() -> None:
        network = Network()
        loop = asyncio.SelectorEventLoop(network.clock)
        with (
            patch.object(loop, "time", lambda: network.clock.now_s),
            patch.object(quorum_module, "random", random.Random(1)),
            patch.object(fetch_snapshot, "PIECE_BYTES", 200),
            patch("anyio.to_thread.run_sync", inline),
            asyncio.Runner(loop_factory=lambda: loop) as runner,
        ):
            runner.run(main(network))

    return run
