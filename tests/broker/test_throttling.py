"""Quotas hold on every path. The broker's clock stands still, so throttle times are exact."""

from __future__ import annotations

import struct
from unittest.mock import Mock

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.broker.raft.quorum import Quorum
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import codec
from tests.broker.cluster.test_two_brokers import until
from tests.broker.gate.users import APIS, Guarded, User, allow, request_of

pytestmark = pytest.mark.anyio

OK, EXCEEDED = ErrorCode.none, ErrorCode.throttling_quota_exceeded
OPEN = {"allow.everyone.if.no.acl.found": "true"}


def batch(size):
    return build_batch([Record(None, bytes(size), (), 1)])


def produce(size, acks=-1):
    data = [{"name": "orders", "partition_data": [{"index": 0, "records": batch(size)}]}]
    return {"acks": acks, "timeout_ms": 30_000, "topic_data": data}


def request_bytes(size):
    return 11 + len(codec.write_request(0, 9, request_of("produce", produce(size))))


def fetch(offset=0, **more):
    partitions = [{"fetch_offset": offset, "partition_max_bytes": 10**6}]
    return {"topics": [{"topic": "orders", "partitions": partitions}], "max_bytes": 10**6, **more}


def fetched_bytes(response):
    return sum(len(row.records or b"") for topic in response.responses for row in topic.partitions)


def new_topic(name, count):
    topics = [{"name": name, "num_partitions": count, "replication_factor": 1}]
    return {"topics": topics, "timeout_ms": 30_000}


async def set_quota(admin, kind="user", name="alice", **values):
    ops = [{"key": key, "value": value or 0, "remove": not value} for key, value in values.items()]
    entry = {"entity": [{"entity_type": kind, "entity_name": name}], "ops": ops}
    [row] = (await admin.ask("alter_client_quotas", entries=[entry])).entries
    assert not row.error_code, row


async def ask_as(user, client_id, api, version, fields):
    """With a client id, in a flexible version."""
    key = APIS[api].key
    data = struct.pack(">hhih", key, version, 0, len(client_id)) + client_id + b"\0"
    data += codec.write_request(key, version, request_of(api, fields))
    await user.send_bytes(struct.pack(">i", len(data)) + data)
    return (await user.receive(key, version))[1]


def stop_clock(server):
    services = server.services
    services.clock = Mock(wraps=services.clock)
    services.clock.monotonic_ms = Mock(return_value=services.clock.monotonic_ms())


def end_offset(server):
    return server.services.partitions.find("orders", 0).log.log_end_offset


async def until_muted(server):
    await until(lambda: any(one._mute_timer for one in server._connections))


@pytest.fixture
async def world(tmp_path):
    async with Guarded() as world:
        yield world


@pytest.fixture
async def server(world, tmp_path):
    server = await world.start(tmp_path, **OPEN)
    stop_clock(server)
    return server


@pytest.fixture
async def admin(world, server):
    admin = await world.connect(server)
    admin.ids = await admin.create_topics("orders")
    return admin


@pytest.fixture
async def alice(world, server):
    return await world.connect(server, "alice")


@pytest.mark.parametrize("size", [2000, 200_000], ids=["small", "large"])
async def test_a_producer_is_told_and_muted_until_its_quota_goes(server, admin, alice, size):
    assert (await alice.ask("produce", 9, **produce(size))).throttle_time_ms == 0
    await set_quota(admin, producer_byte_rate=10)
    throttle_ms = request_bytes(size) * 100 - 10_000
    assert (await alice.ask("produce", 9, **produce(size))).throttle_time_ms == throttle_ms
    assert server.services.rate_limits.throttled_ms == {"producer_byte_rate": throttle_ms}
    await alice.send(0, 9, request_of("produce", produce(size)))
    await until_muted(server)
    assert (await admin.ask("produce", 9, **produce(size))).throttle_time_ms == 0
    assert end_offset(server) == 3
    await set_quota(admin, producer_byte_rate=None)
    assert (await alice.receive(0, 9))[1].throttle_time_ms == 0
    assert end_offset(server) == 4


async def test_a_mute_ends_by_itself(admin, alice):
    await set_quota(admin, producer_byte_rate=(request_bytes(20_000) - 1) // 10)
    assert 0 < (await alice.ask("produce", 9, **produce(20_000))).throttle_time_ms < 10
    assert (await alice.ask("metadata", topics=[])).throttle_time_ms == 0


async def test_acks_0_is_muted_and_loses_nothing_when_it_hangs_up(server, admin, alice):
    await set_quota(admin, producer_byte_rate=1)
    for _ in range(3):
        await alice.send(0, 9, request_of("produce", produce(1000, acks=0)))
    await alice.stream.aclose()
    await until(lambda: any(one._is_at_eof for one in server._connections))
    assert end_offset(server) == 1
    await set_quota(admin, producer_byte_rate=10**6)
    await until(lambda: end_offset(server) == 3)


async def test_a_muted_connection_closes_when_the_broker_stops(server, admin, alice):
    await set_quota(admin, producer_byte_rate=1)
    await alice.ask("produce", 9, **produce(1000))
    await alice.send(0, 9, request_of("produce", produce(1000)))
    await until_muted(server)
    for connection in tuple(server._connections):
        connection.drain()
    await until(lambda: not server._connections)


async def test_a_muted_client_keeps_nobody_waiting_for_memory(world, tmp_path):
    server = await world.start(tmp_path, **OPEN, **{"queued.max.request.bytes": "70000"})
    admin, alice = await world.connect(server), await world.connect(server, "alice")
    await admin.create_topics("orders")
    await set_quota(admin, producer_byte_rate=1)
    await alice.ask("produce", 9, **produce(1000))
    await alice.send(0, 9, request_of("produce", produce(80_000)))
    await until_muted(server)
    await alice.send_bytes(struct.pack(">i", 10**6) + bytes(1000))
    await until(lambda: any(one._frames.announced_bytes for one in server._connections))
    with anyio.fail_after(10):
        assert (await admin.ask("produce", 9, **produce(500_000))).throttle_time_ms == 0


async def test_a_quota_for_a_client_id_holds_for_that_id_alone(admin, alice):
    await set_quota(admin, "client-id", "app", producer_byte_rate=1)
    assert (await alice.ask("produce", 9, **produce(100))).throttle_time_ms == 0
    response = await ask_as(alice, b"app", "produce", 9, produce(100))
    assert response.throttle_time_ms == (request_bytes(100) + len("app") - 10) * 1000


@pytest.mark.parametrize("claim", [{}, {"replica_id": 2}, {"session_epoch": 0}])
async def test_a_fetch_is_cut_to_the_quota_and_a_throttled_one_is_empty(admin, alice, claim):
    for _ in range(9):
        await admin.ask("produce", 9, **produce(4000))
    await set_quota(admin, consumer_byte_rate=1000)
    size, answers = len(batch(4000)), []
    for offset in 0, 2, 3:
        response = await alice.ask("fetch", 12, **fetch(offset, **claim))
        answers.append((fetched_bytes(response) // size, response.throttle_time_ms))
    assert answers[:2] == [(2, 0), (1, 0)]
    assert (fetched_bytes(response), response.throttle_time_ms) == (0, 3 * size - 10_000)


async def test_parked_fetches_share_the_quota(world, server, admin, alice):
    await set_quota(admin, consumer_byte_rate=100)
    readers = [alice, await world.connect(server, "alice")]
    for reader in readers:
        await reader.send(1, 12, request_of("fetch", fetch(max_wait_ms=60_000, min_bytes=1)))
    await until(lambda: sum(bool(one.client.waiter) for one in server._connections) == 2)
    await admin.ask("produce", 9, **produce(4000))
    responses, size = [(await reader.receive(1, 12))[1] for reader in readers], len(batch(4000))
    answers = sorted((fetched_bytes(one), one.throttle_time_ms) for one in responses)
    assert answers == [(0, size * 10 - 10_000), (size, 0)]


async def test_a_throttled_share_fetch_acquires_nothing(world, server, admin, alice):
    await set_quota(admin, consumer_byte_rate=100)
    member = {
        "group_id": "g",
        "member_id": "m",
        "max_records": 9,
        "batch_size": 9,
        "max_bytes": 10**6,
    }
    topics = [{"topic_id": admin.ids["orders"], "partitions": [{}]}]
    joining = {"group_id": "g", "member_id": "m", "subscribed_topic_names": ["orders"]}
    await alice.ask("find_coordinator", coordinator_keys=["g"])
    while (await alice.ask("share_group_heartbeat", **joining)).error_code:  # noqa: ASYNC110 - its coordinator loads
        await anyio.sleep(0.005)
    response, epoch = await alice.ask("share_fetch", **member, topics=topics), 1
    while not fetched_bytes(response):  # The group starts at the end, once its state is loaded.
        assert epoch < 5000, response
        await admin.ask("produce", 9, **produce(4000))
        response = await alice.ask("share_fetch", **member, share_session_epoch=epoch)
        epoch += 1
    throttle_ms = fetched_bytes(response) * 10 - 10_000
    await admin.ask("produce", 9, **produce(4000))
    response = await alice.ask("share_fetch", **member, share_session_epoch=epoch)
    assert (fetched_bytes(response), response.throttle_time_ms) == (0, throttle_ms)
    await set_quota(admin, consumer_byte_rate=None)
    response = await alice.ask("share_fetch", **member, share_session_epoch=epoch + 1)
    assert response.responses[0].partitions[0].acquired_records[0].delivery_count == 1

    # Another connection uses the quota up while this fetch waits.
    await set_quota(admin, consumer_byte_rate=1000)
    waiting = {**member, "share_session_epoch": epoch + 2, "max_wait_ms": 60_000, "min_bytes": 1}
    await alice.send(78, 2, request_of("share_fetch", waiting))
    await until(lambda: server.services.shares.sessions.find("g", "m").on_closed)
    other = await world.connect(server, "alice")
    while fetched_bytes(await other.ask("fetch", 12, **fetch())):
        pass
    await admin.ask("produce", 9, **produce(4000))
    _, response = await alice.receive(78, 2)
    assert (fetched_bytes(response), response.throttle_time_ms > 0) == (0, True)


@pytest.mark.parametrize(
    ("api", "version", "fields"),
    [
        ("api_versions", 2, {}),
        ("produce", 9, produce(1)),
        ("create_topics", 7, new_topic("new", 1)),
        (
            "metadata",
            12,
            {
                "topics": [{"name": f"{n:0200}"} for n in range(400)],
                "allow_auto_topic_creation": False,
            },
        ),
    ],
    ids=["plain", "small produce", "waiting", "long"],
)
async def test_request_time_throttles_for_a_window_at_most(admin, alice, api, version, fields):
    await set_quota(admin, request_percentage=1e-9)
    assert (await alice.ask(api, version, **fields)).throttle_time_ms == 1000


async def test_a_fetch_over_its_request_time_is_empty(admin, alice):
    await admin.ask("produce", 9, **produce(1))
    await set_quota(admin, request_percentage=1e-9)
    responses = [await alice.ask("fetch", 12, **fetch()) for _ in range(2)]
    answers = [(bool(fetched_bytes(one)), one.throttle_time_ms) for one in responses]
    assert answers == [(True, 0), (False, 1000)]


MUTATIONS = {
    "create_topics": (6, new_topic("new", 1), "topics"),
    "create_partitions": (
        3,
        {"topics": [{"name": "orders", "count": 2, "assignments": None}]},
        "results",
    ),
    "delete_topics": (5, {"topic_names": ["orders"]}, "responses"),
}


@pytest.mark.parametrize("api", MUTATIONS)
async def test_a_mutation_in_debt_is_refused_or_in_old_versions_delayed(
    world, server, admin, alice, api
):
    await set_quota(admin, controller_mutation_rate=1)
    await alice.ask("create_topics", **new_topic("first", 99), validate_only=True)
    assert (await alice.ask("create_topics", **new_topic("first", 13))).throttle_time_ms == 0
    version, fields, rows = MUTATIONS[api]
    offset = server.services.metadata.offset
    response = await alice.ask(api, version, **fields)
    assert (getattr(response, rows)[0].error_code, response.throttle_time_ms) == (EXCEEDED, 2000)
    assert server.services.metadata.offset == offset
    response = await (await world.connect(server, "alice")).ask(api, version - 1, **fields)
    assert (getattr(response, rows)[0].error_code, response.throttle_time_ms) == (OK, 3000)


async def test_auto_created_topics_count_as_mutations(admin, alice):
    await set_quota(admin, controller_mutation_rate=0.1)
    topics = [{"name": "a"}, {"name": "b"}]
    response = await alice.ask("metadata", topics=topics, allow_auto_topic_creation=True)
    assert response.throttle_time_ms == 9000


async def test_an_address_that_connects_too_often_is_closed(world, server, admin):
    server._clock = server.services.clock
    await set_quota(admin, "ip", "127.0.0.1", connection_creation_rate=2)
    for _ in range(20):
        await world.connect(server)
    async with await User.connect(server.bootstrap) as refused:
        with pytest.raises(anyio.EndOfStream):
            await refused.receive_frame()
    await set_quota(admin, "ip", "127.0.0.1", connection_creation_rate=None)
    await world.connect(server)


async def test_no_listener_of_a_standalone_broker_is_exempt_from_the_connection_rate(
    world, tmp_path
):
    listeners = {
        "listeners": "A://127.0.0.1:0,B://127.0.0.1:0",
        "listener.security.protocol.map": "A:PLAINTEXT,B:PLAINTEXT",
    }
    server = await world.start(tmp_path, **listeners)
    stop_clock(server)
    server._clock = server.services.clock
    await set_quota(await world.connect(server), "ip", "127.0.0.1", connection_creation_rate=1)
    for _ in range(10):
        await world.connect(server)
    with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
        await world.connect(server)


async def test_a_connection_that_was_opened_during_the_start_has_quotas(
    world, tmp_path, monkeypatch
):
    address, early = f"127.0.0.1:{free_ports(1)[0]}", []
    wait_caught_up = Quorum.wait_caught_up

    async def connect_first(quorum):
        early.append(await User.connect(address))
        await early[0].ask("api_versions", 0)
        await wait_caught_up(quorum)

    monkeypatch.setattr(Quorum, "wait_caught_up", connect_first)
    settings = {"controller.quorum.voters": f"1@{address}", "quota.window.num": "600"}
    server = await world.start(tmp_path, listeners=address, **settings)
    consumer, admin = await world.enter_async_context(early[0]), await world.connect(server)
    await admin.create_topics("orders")
    await admin.ask("produce", 9, **produce(1000))
    await set_quota(admin, name=None, consumer_byte_rate=1)
    assert fetched_bytes(await consumer.ask("fetch", 12, **fetch()))
    for one in consumer, admin:  # They share the user's quota.
        response = await one.ask("fetch", 12, **fetch())
        assert (fetched_bytes(response), response.throttle_time_ms > 0) == (0, True)


@pytest.mark.thorough
async def test_in_a_cluster_forwarded_requests_count_and_brokers_do_not(world, tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    voters = {"controller.quorum.voters": f"1@{addresses[0]}", **OPEN}
    controller, other = [
        await world.start(tmp_path / str(n), listeners=address, **{"node.id": str(n)}, **voters)
        for n, address in enumerate(addresses, 1)
    ]
    admin = await world.connect(controller)
    await admin.grant(allow("alice", Operation.CREATE, Resource.CLUSTER, CLUSTER_NAME))
    topics = [
        {
            "name": "orders",
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"broker_ids": [1, 2]}],
        }
    ]
    await admin.ask("create_topics", topics=topics, timeout_ms=30_000)
    await set_quota(admin, name=None, consumer_byte_rate=1, controller_mutation_rate=0.001)
    await until(lambda: other.services.metadata.quotas)

    # The follower's user has that quota, and copies the records all the same.
    for _ in range(3):
        assert await admin.produce("orders") == OK
    assert other.services.partitions.follower_replica("orders", None, 0).log.log_end_offset == 3
    assert not controller.services.rate_limits.throttled_ms

    # To call itself a broker gets a client nowhere.
    alice = await world.connect(controller, "alice")
    assert not fetched_bytes(await alice.ask("fetch", 12, **fetch(replica_id=2)))
    for is_throttled in False, True:
        response = await ask_as(alice, b"broker-2-fetcher-0", "fetch", 12, fetch())
        assert (bool(fetched_bytes(response)), response.throttle_time_ms > 0) == (
            not is_throttled,
            is_throttled,
        )

    alice = await world.connect(other, "alice")
    assert (await alice.ask("create_topics", **new_topic("a", 1))).topics[0].error_code == OK
    response = await alice.ask("create_topics", **new_topic("b", 1))
    assert (response.topics[0].error_code, response.throttle_time_ms > 0) == (EXCEEDED, True)
    await alice.send(3, 9, request_of("metadata", {"topics": []}))
    await until_muted(other)
