"""No way to the broker's data goes around the ACLs, and a change holds for open connections."""

from __future__ import annotations

import logging

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME
from flowlog.acls import Operation as Op
from flowlog.acls import Resource as On
from flowlog.base.ports import free_ports
from flowlog.broker.cluster.principals import encode_principal
from flowlog.broker.connection import Connection
from flowlog.broker.handlers.common.replica_fetch import METADATA_TOPIC_ID
from flowlog.broker.small_produces import SmallProduces
from flowlog.wire import codec
from tests.broker.cluster.test_two_brokers import until
from tests.broker.test_small_produces import Socket, request, settle

from .users import APIS, BATCH, EVERY_ACL, Guarded, allow, deny, request_of

pytestmark = pytest.mark.anyio

OK, DENIED = ErrorCode.none, ErrorCode.topic_authorization_failed
CLUSTER_DENIED = ErrorCode.cluster_authorization_failed
WAITING_FETCH = {"max_wait_ms": 60_000, "min_bytes": 1}


@pytest.fixture
async def world(tmp_path):
    """It ends before the folder is removed."""
    async with Guarded() as world:
        yield world


@pytest.fixture
async def server(world, tmp_path):
    return await world.start(tmp_path)


@pytest.fixture
async def admin(world, server):
    admin = await world.connect(server)
    admin.ids = await admin.create_topics("orders", "secrets")
    return admin


def end_offset(server, topic):
    return server._services.partitions.find(topic, 0).log.log_end_offset


def wanted(topic, offset=0):
    return [{"topic": topic, "partitions": [{"fetch_offset": offset, "partition_max_bytes": 999}]}]


def fetched(response):
    return [
        (p.error_code, bool(p.records)) for topic in response.responses for p in topic.partitions
    ]


async def test_small_produces_in_one_group_are_checked_sender_by_sender(server, admin):
    await admin.grant(allow("alice", Op.WRITE, On.TOPIC, "orders"))
    await admin.produce("orders")
    small_produces = SmallProduces()
    for names in ("alice", "eve", "alice"), ("eve", "alice", "alice"):
        sockets = [Socket() for _ in names]
        for socket, name in zip(sockets, names, strict=True):
            socket.connection = Connection(
                server._services,
                small_produces,
                spawn=server._spawn,
                on_open=lambda _: True,
                on_close=lambda _: None,
                listener=server.config.client_listeners[0],
            )
            socket.connection.connection_made(socket)
            socket.connection.client.principal = f"User:{name}"
            socket.connection.data_received(request())
        assert [len(group.requests) for group in small_produces._groups.values()] == [3]
        await settle()
        errors = [error for socket in sockets for _, error, _ in socket.answers]
        assert errors == [OK if name == "alice" else DENIED for name in names]
    assert end_offset(server, "orders") == 5


async def test_a_change_holds_for_the_next_request_of_an_open_connection(world, server, admin):
    alice = await world.connect(server, "alice")
    assert await alice.produce("orders") == DENIED
    await admin.grant(allow("alice", Op.WRITE, On.TOPIC, "orders"))
    assert await alice.produce("orders") == OK
    await admin.revoke("alice")
    assert await alice.produce("orders") == DENIED
    assert end_offset(server, "orders") == 1


async def test_a_denied_produce_without_acks_closes_the_connection(world, server, admin):
    eve = await world.connect(server, "eve")
    with pytest.raises(anyio.EndOfStream):
        await eve.produce("orders", acks=0)
    assert end_offset(server, "orders") == 0


async def test_a_transactional_produce_needs_the_transactional_id(world, server, admin):
    await admin.grant(allow("alice", Op.WRITE, On.TOPIC, "orders"))
    alice = await world.connect(server, "alice")
    data = [{"name": "orders", "partition_data": [{"records": BATCH}]}]
    response = await alice.ask("produce", 9, transactional_id="bob", acks=-1, topic_data=data)
    [row] = response.responses[0].partition_responses
    assert row.error_code == ErrorCode.transactional_id_authorization_failed
    assert end_offset(server, "orders") == 0


async def test_a_waiting_fetch_gets_no_records_after_a_revocation(world, server, admin):
    await admin.grant(allow("alice", Op.READ, On.TOPIC, "orders"))
    alice = await world.connect(server, "alice")
    await alice.send(1, 12, request_of("fetch", {"topics": wanted("orders"), **WAITING_FETCH}))
    await until(lambda: any(one.client.waiter for one in server._connections))
    await admin.revoke("alice")
    await admin.produce("orders")
    assert fetched((await alice.receive(1, 12))[1]) == [(DENIED, False)]


async def test_a_fetch_session_keeps_no_rights_and_is_not_shared(world, server, admin):
    await admin.grant(allow("alice", Op.READ, On.TOPIC, "orders"))
    await admin.produce("orders")
    alice, eve = await world.connect(server, "alice"), await world.connect(server, "eve")
    first = await alice.ask("fetch", 12, topics=wanted("orders"), session_epoch=0)
    assert fetched(first) == [(OK, True)]
    session = {"session_id": first.session_id, "session_epoch": 1}
    assert (
        await eve.ask("fetch", 12, **session)
    ).error_code == ErrorCode.fetch_session_id_not_found
    await eve.ask("fetch", 12, session_id=first.session_id, session_epoch=-1)
    await admin.revoke("alice")
    assert fetched(await alice.ask("fetch", 12, **session)) == [(DENIED, False)]


async def test_a_share_session_keeps_no_rights(world, server, admin):
    await admin.grant(allow("*", Op.READ, On.GROUP, "g"), allow("alice", Op.READ, On.TOPIC, "*"))
    alice = await world.connect(server, "alice")
    member = {"group_id": "g", "member_id": "m", "max_records": 9, "max_bytes": 999}
    topics = [{"topic_id": admin.ids["orders"], "partitions": [{}]}]
    first = await alice.ask("share_fetch", **member, topics=topics)
    assert first.responses[0].partitions[0].error_code != DENIED
    await admin.revoke("alice")
    assert fetched(await alice.ask("share_fetch", **member, share_session_epoch=1)) == [
        (DENIED, False)
    ]


async def test_an_allowed_name_does_not_cover_the_id_of_another_topic(world, server, admin):
    await admin.grant(allow("alice", Op.ALL, On.TOPIC, "orders"))
    alice = await world.connect(server, "alice")
    both = [{"name": "orders", "topic_id": admin.ids["secrets"]}]
    for version in 10, 12:
        [row] = (await alice.ask("metadata", version, topics=both)).topics
        assert (row.error_code, row.name, list(row.partitions)) == (DENIED, "orders", [])
    await alice.ask("delete_topics", topics=both)
    assert {"orders", "secrets"} <= server._services.metadata.topics.keys()


async def test_a_topic_is_auto_created_only_with_create(world, server, admin):
    await admin.grant(
        allow("alice", Op.DESCRIBE, On.TOPIC, "*"), allow("alice", Op.CREATE, On.TOPIC, "new-")
    )
    alice = await world.connect(server, "alice")
    response = await alice.ask("metadata", topics=[{"name": "new-one"}, {"name": "other"}])
    assert {row.name: row.error_code for row in response.topics} == {"new-one": OK, "other": DENIED}
    assert server._services.metadata.topics.keys() == {"orders", "secrets", "new-one"}


async def test_a_cursor_does_not_name_a_hidden_topic(world, server, admin):
    await admin.create_topics("tasks")
    await admin.grant(
        allow("eve", Op.DESCRIBE, On.TOPIC, "*"), deny("eve", Op.ALL, On.TOPIC, "secrets")
    )
    eve = await world.connect(server, "eve")
    page = await eve.ask("describe_topic_partitions", response_partition_limit=1)
    assert ([row.name for row in page.topics], page.next_cursor.topic_name) == (["orders"], "tasks")


async def test_a_long_request_is_checked_in_all_its_parts(world, server, admin):
    await admin.grant(allow("alice", Op.DESCRIBE, On.TOPIC, "orders"))
    alice = await world.connect(server, "alice")
    names = [*(f"topic-{number}" for number in range(500)), "orders", "secrets"]
    topics = [{"name": name, "partitions": [{"timestamp": -1}]} for name in names]
    response = await alice.ask("list_offsets", replica_id=-1, topics=topics)
    errors = {row.name: row.partitions[0].error_code for row in response.topics}
    assert errors == {**dict.fromkeys(names, DENIED), "orders": OK}


async def test_a_regex_matches_only_topics_that_its_members_may_describe(world, server, admin):
    await admin.grant(allow("*", Op.READ, On.GROUP, "g"), allow("*", Op.READ, On.TOPIC, "orders"))
    await admin.ask("find_coordinator", 3, key="g")
    await admin.grant(allow("alice", Op.READ, On.TOPIC, "secrets"))
    names = {topic_id: name for name, topic_id in admin.ids.items()}
    epochs, owned = {}, {}

    async def beat(user, member, **fields):
        """Heartbeat and confirm; return the member's topics."""
        for _ in range(3):
            response = await user.ask(
                "consumer_group_heartbeat",
                group_id="g",
                member_id=member,
                member_epoch=epochs.get(member, 0),
                topic_partitions=[
                    {"topic_id": t, "partitions": [0]} for t in owned.get(member, ())
                ],
                **fields,
            )
            assert response.error_code == OK, response
            epochs[member] = response.member_epoch
            if response.assignment is not None:
                owned[member] = [row.topic_id for row in response.assignment.topic_partitions]
        return {names[topic_id] for topic_id in owned[member]}

    joining = {"subscribed_topic_regex": ".*s", "rebalance_timeout_ms": 60_000}
    alice, eve = await world.connect(server, "alice"), await world.connect(server, "eve")
    assert await beat(alice, "a", **joining) == {"orders", "secrets"}
    await beat(eve, "e", **joining)
    assert await beat(alice, "a") | await beat(eve, "e") == {"orders"}
    await eve.ask("consumer_group_heartbeat", group_id="g", member_id="e", member_epoch=-1)
    assert await beat(alice, "a") == {"orders", "secrets"}
    await admin.revoke("alice")
    assert await beat(alice, "a") == {"orders"}


async def test_acls_survive_a_restart(tmp_path):
    for is_first in True, False:
        async with Guarded() as world:
            server = await world.start(tmp_path)
            if is_first:
                admin = await world.connect(server)
                await admin.create_topics("orders")
                await admin.grant(*(allow(name, Op.WRITE, On.TOPIC, "*") for name in "ab"))
                await admin.revoke("b")
            users = [await world.connect(server, name) for name in "ab"]
            assert [await user.produce("orders") for user in users] == [OK, DENIED]


async def test_invalid_entries_are_refused_and_a_repeated_one_is_stored_once(admin):
    good = allow("alice", Op.READ, On.TOPIC, "orders")
    bad = [
        good._replace(**change)
        for change in (
            {"resource_name": ""},
            {"resource_type": On.CLUSTER},
            {"resource_type": 1},
            {"pattern_type": 2},
            {"operation": 1},
            {"permission_type": 9},
            {"principal": "alice"},
        )
    ]
    assert await admin.grant(good, *bad, good) == [OK, *[ErrorCode.invalid_request] * 7, OK]
    assert await admin.grant(good) == [OK]
    invalid = {**EVERY_ACL, "operation": 0}
    [result] = (await admin.ask("delete_acls", filters=[invalid])).filter_results
    assert result.error_code == ErrorCode.invalid_request
    assert len((await admin.revoke("alice")).matching_acls) == 1


async def test_changes_and_denials_are_audited(world, server, admin, caplog):
    caplog.set_level(logging.INFO, "flowlog.audit")
    await admin.grant(allow("alice", Op.ALL, On.TOPIC, "orders"))
    alice = await world.connect(server, "alice")
    configs = [{"name": "retention.ms", "value": "12345"}]
    rows = [{"resource_type": 2, "resource_name": name, "configs": configs} for name in admin.ids]
    await alice.ask("incremental_alter_configs", resources=rows[:1], validate_only=True)
    await alice.ask("incremental_alter_configs", resources=rows)
    await alice.ask("metadata", topics=None)
    await alice.ask("delete_topics", topics=[{"topic_id": admin.ids["orders"]}])
    who = 'principal="User:alice" host="127.0.0.1"'
    assert [one.getMessage() for one in caplog.records if one.name == "flowlog.audit"][-4:] == [
        'change principal="User:ANONYMOUS" host="127.0.0.1" operation=Alter '
        'resource=Cluster:"kafka-cluster" api=CreateAcls '
        'detail="Allow User:alice from * to All Topic:LITERAL:orders" result=OK',
        f'denied {who} operation=AlterConfigs resource=Topic:"secrets"',
        f'change {who} operation=AlterConfigs resource=Topic:"orders" '
        'api=IncrementalAlterConfigs detail="retention.ms" result=OK',
        f'change {who} operation=Delete resource=Topic:"orders" api=DeleteTopics detail="" result=OK',
    ]


@pytest.mark.parametrize(
    ("user", "client_id", "is_logged"),
    [
        ("ANONYMOUS", "flowlog", True),
        ("alice", "broker-1-txn-markers", True),
        ("ANONYMOUS", "broker-1-txn-markers", False),
        ("ANONYMOUS", "broker-1-txn-marker-sender", False),
    ],
)
async def test_markers_are_audited_unless_a_broker_sends_them(
    world, server, admin, caplog, user, client_id, is_logged
):
    caplog.set_level(logging.INFO, "flowlog.audit")
    await admin.grant(allow("alice", Op.ALTER, On.CLUSTER, CLUSTER_NAME))
    client = await world.connect(server, user)
    client.client_id = client_id
    marker = {"producer_id": 7, "producer_epoch": 0, "transaction_result": False}
    marker |= {"coordinator_epoch": 0, "topics": [{"name": "orders", "partition_indexes": [0]}]}
    await client.ask("write_txn_markers", markers=[marker])
    line = 'Topic:"orders" api=WriteTxnMarkers detail="abort producer 7 in partition 0" result=OK'
    assert (line in caplog.text) == is_logged


async def test_only_the_trimming_of_repartition_topics_is_audited_rarely(admin, caplog):
    caplog.set_level(logging.INFO, "flowlog.audit")
    await admin.create_topics("a-repartition")
    for offset in 0, 0, 0, 99:
        rows = [{"partition_index": 0, "offset": offset}]
        topics = [{"name": name, "partitions": rows} for name in ("orders", "a-repartition")]
        await admin.ask("delete_records", topics=topics, timeout_ms=30_000)
    assert caplog.text.count('"orders" api=DeleteRecords') == 4
    assert caplog.text.count('"a-repartition" api=DeleteRecords') == 2, "the first, and the failure"


async def test_in_a_cluster_the_controller_judges_the_client_and_all_brokers_follow(
    world, tmp_path, caplog
):
    caplog.set_level(logging.INFO, "flowlog.audit")
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    controller, other = [
        await world.start(
            tmp_path / str(number),
            **{"node.id": str(number), "controller.quorum.voters": f"1@{addresses[0]}"},
            listeners=address,
        )
        for number, address in enumerate(addresses, 1)
    ]
    admin, eve = await world.connect(other), await world.connect(other, "eve")
    everything = allow("eve", Op.ALL, On.CLUSTER, CLUSTER_NAME)
    assert await eve.grant(everything) == [CLUSTER_DENIED]
    assert 'denied principal="User:eve" host="127.0.0.1" operation=Alter' in caplog.text

    # A topic that a broker creates for a client is created with the broker's own rights.
    await admin.grant(allow("eve", Op.ALL, On.TOPIC, "new-"))
    await until(lambda: other._services.metadata.access_control)
    [row] = (await eve.ask("metadata", topics=[{"name": "new-one"}])).topics
    assert row.error_code == OK

    # Only a broker may speak for others, or copy logs.
    eve = await world.connect(controller, "eve")
    as_admin = {"principal": encode_principal("User:ANONYMOUS"), "host": bytes(4)}
    response = await eve.forwarded("delete_acls", 3, **as_admin, filters=[EVERY_ACL])
    assert response.error_code == CLUSTER_DENIED
    for topic_id, errors in (row.topic_id, [(DENIED, False)]), (METADATA_TOPIC_ID, []):
        topics = [{"topic_id": topic_id, "partitions": [{}]}]
        response = await eve.ask("fetch", topics=topics, replica_state={"replica_id": 2})
        assert (fetched(response), response.error_code) == (
            errors,
            OK if errors else CLUSTER_DENIED,
        )

    # The client's host counts, not the forwarding broker's.
    await admin.grant(everything._replace(host="192.0.2.1"))
    broker = await world.connect(controller)
    for host, error in ((192, 0, 2, 2), CLUSTER_DENIED), ((192, 0, 2, 1), OK):
        sender = {"principal": encode_principal("User:eve"), "host": bytes(host)}
        answer = await broker.forwarded("list_partition_reassignments", 0, **sender, topics=None)
        key = APIS["list_partition_reassignments"].key
        assert codec.read_response(key, 0, answer.response_data[5:]).error_code == error
    for sender in {**as_admin, "principal": None}, {**as_admin, "host": b"x"}:
        answer = await broker.forwarded("delete_acls", 3, **sender, filters=[EVERY_ACL])
        assert answer.error_code == ErrorCode.invalid_request

    await admin.revoke("eve")
    await until(lambda: not other._services.metadata.access_control)
    eve = await world.connect(other, "eve")
    assert await eve.produce("new-one") == DENIED
