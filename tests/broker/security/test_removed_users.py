"""A removed user loses its open connections."""

from contextlib import AsyncExitStack, closing

import anyio.to_thread
import pytest

from flowlog.broker.cluster.image_follower import ImageFollower
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, image_records
from flowlog.broker.security.scram_users import credential_of_password
from flowlog.client.admin.users import UserAdmin
from flowlog.client.settings import ClientSettings
from flowlog.security.scram import SCRAMS
from flowlog.wire import messages
from tests.broker.security.raw import connect, expect_closed, log_in, metadata
from tests.broker.security.secured import PASSWORDS, secured_cluster

pytestmark = pytest.mark.anyio
SCRAM = "SCRAM-SHA-512"


async def logged_in(stack, bootstrap, keys, user, mechanism=SCRAM):
    client = await connect(bootstrap, keys)
    stack.push_async_callback(client.stream.aclose)
    await log_in(client, keys.client(mechanism, user))
    return client


def replace_alice(bootstrap, keys):
    """Bob only gets a new password."""
    with closing(UserAdmin(ClientSettings(bootstrap, keys.client(user="admin"), 60))) as admin:
        admin.set_password("bob", "new", mechanism=SCRAM, iterations=4096)
        admin.remove("alice", mechanism=SCRAM)
        admin.set_password("alice", PASSWORDS["alice"], mechanism=SCRAM, iterations=4096)


async def park_fetch(client):
    m = messages.create_topics
    topic = m.CreatableTopic(name="quiet", num_partitions=1, replication_factor=1)
    await client.call(19, 5, m.CreateTopicsRequest(topics=(topic,)))
    m = messages.fetch
    row = m.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=100)
    topics = (m.FetchTopic(topic="quiet", partitions=(row,)),)
    await client.send(1, 11, m.FetchRequest(max_wait_ms=300_000, min_bytes=1, topics=topics))


async def test_idle_and_waiting_connections_close_although_the_user_is_added_again(serve, keys):
    async with serve() as server, AsyncExitStack() as stack:
        logins = [("alice",), ("alice",), ("bob",), ("alice", "PLAIN")]
        idle, waiting, *others = [
            await logged_in(stack, server.bootstrap, keys, *x) for x in logins
        ]
        await park_fetch(waiting)
        await anyio.to_thread.run_sync(replace_alice, server.bootstrap, keys)
        await expect_closed(idle)
        await expect_closed(waiting)
        for client in *others, await logged_in(stack, server.bootstrap, keys, "alice"):
            assert (await metadata(client)).brokers


async def test_a_snapshot_that_hides_the_removal_closes_the_connection_too(serve, keys):
    async with serve() as server, AsyncExitStack() as stack:
        alice, bob = [await logged_in(stack, server.bootstrap, keys, x) for x in ("alice", "bob")]
        controller = server.node.controller
        added = credential_of_password("alice", SCRAMS[SCRAM], PASSWORDS["alice"])
        records = (*image_records(controller.image), added)
        later = SnapshotId(controller.image.offset, 1)
        snapshot = Snapshot(later, records, voters=(), kraft_version=0, last_timestamp_ms=0)
        await ImageFollower(controller).load(snapshot)
        await expect_closed(alice)
        assert (await metadata(bob)).brokers


@pytest.mark.thorough
async def test_every_broker_of_a_cluster_closes_them(tmp_path, keys):
    with secured_cluster(tmp_path, keys) as cluster:
        async with AsyncExitStack() as stack:
            clients = [
                await logged_in(stack, x, keys, "alice") for x in cluster.bootstrap.split(",")
            ]
            await anyio.to_thread.run_sync(replace_alice, cluster.bootstrap, keys)
            assert len(clients) == 3
            for client in clients:
                await expect_closed(client)
