"""Several listeners on a node: their settings, addresses, APIs and limits."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
from kio.schema.errors import ErrorCode

from flowlog.base.ports import free_ports
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.translation import translate
from flowlog.broker.server import BrokerServer
from flowlog.cli.run.broker import refuse_open_listener
from flowlog.errors import ConfigError
from flowlog.wire import messages
from tests.broker.gate.users import Guarded, User
from tests.broker.raw_client import RawClient
from tests.broker.security.raw import expect_closed, metadata
from tests.waiting import until

pytestmark = pytest.mark.anyio

PROTOCOLS = {"listener.security.protocol.map": "IN:PLAINTEXT,OUT:PLAINTEXT,CONTROLLER:PLAINTEXT"}
VOTERS = "controller.quorum.voters"


@pytest.mark.parametrize(
    ("protocol", "more", "is_secured"),
    [
        ("SASL_SSL", {"sasl.enabled.mechanisms": "PLAIN"}, True),
        ("SASL_PLAINTEXT", {}, True),
        ("SASL_PLAINTEXT", {"sasl.enabled.mechanisms": "SCRAM-SHA-256,PLAIN"}, False),
        ("SASL_PLAINTEXT", {"listener.name.a.sasl.enabled.mechanisms": "OAUTHBEARER"}, False),
        ("SSL", {"ssl.client.auth": "required"}, True),
        ("SSL", {"ssl.client.auth": "required", "listener.name.a.ssl.client.auth": "none"}, False),
        ("SSL", {"ssl.client.auth": "requested"}, False),
        ("PLAINTEXT", {"ssl.client.auth": "required"}, False),
    ],
)
def test_only_a_secured_listener_opens_to_the_network(protocol, more, is_secured) -> None:
    given = {"listener.security.protocol.map": f"A:{protocol}", **more}
    config = BrokerConfig.from_properties(given | {"listeners": "a://:9092"})
    assert config.client_listeners[0].bound.host == ("0.0.0.0" if is_secured else "127.0.0.1")
    refuse_open_listener(config.properties)
    if not is_secured:
        with pytest.raises(ConfigError, match="accepts remote connections"):
            refuse_open_listener(given | {"listeners": "A://0.0.0.0:9092"})


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("listener.name.ssl.ssl.client.auth", "required"),
        ("super.users", "User:admin"),
        ("allow.everyone.if.no.acl.found", "false"),
    ],
)
def test_a_protection_that_has_no_effect_is_noted(name: str, text: str) -> None:
    given = {"listeners": "OUT://localhost:1", "listener.security.protocol.map": "OUT:SSL"}
    [note] = translate(given | {name: text}).notes
    assert note.startswith(f"{name} has no effect")
    given = {"listeners": "SSL://localhost:1", "authorizer.class.name": "StandardAuthorizer"}
    assert not translate(given | {name: text}).notes


def test_the_listeners_trust_store_is_not_that_of_the_oauth_provider() -> None:
    given = {"listeners": "SASL_PLAINTEXT://localhost:1", "sasl.enabled.mechanisms": "OAUTHBEARER"}
    [note] = translate(given | {"ssl.truststore.location": "ca.pem"}).notes
    assert note.startswith("ssl.truststore.location has no effect")


def test_listen_moves_a_secured_listener_and_does_not_open_it() -> None:
    moved = translate({"listeners": "SASL_SSL://:9092"}, [("listeners", "127.0.0.1:7")])
    assert moved.settings["listeners"] == "SASL_SSL://127.0.0.1:7"
    with pytest.raises(ConfigError, match="any of the listeners"):
        translate({"listeners": "SASL_SSL://:1,PLAINTEXT://:2"}, [("listeners", "127.0.0.1:7")])


@pytest.mark.parametrize(
    ("flags", "opened"),
    [
        ([], ["IN", "CONTROLLER"]),
        ([(VOTERS, "1@a:9093,2@b:9093")], ["IN", "CONTROLLER"]),
        ([(VOTERS, "1@a:9092,2@b:9092")], ["IN"]),
        ([("controller.quorum.bootstrap.servers", "b:9092")], ["IN"]),
        ([(VOTERS, "1@a:1,2@b:1"), ("listeners", "a:1")], ["PLAINTEXT"]),
    ],
)
def test_the_controller_listener_opens_if_the_quorum_names_it(flags, opened) -> None:
    file = PROTOCOLS | {
        "listeners": "IN://a:9092,CONTROLLER://a:9093",
        "advertised.listeners": "IN://a:9092",
        "inter.broker.listener.name": "IN",
        "controller.listener.names": "CONTROLLER",
        VOTERS: "1@a:9093,2@b:9093,3@c:9093",
    }
    settings = translate(file, flags).settings
    assert list(BrokerConfig(settings).listeners) == opened
    assert translate(settings).settings == settings


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"ssl_keystore_location": ""}, "needs ssl.keystore.location"),
        ({"listener_name_sasl_ssl_x": "1"}, "cannot be set"),
        ({"sasl_enabled_mechanisms": "GSSAPI"}, "no Kerberos"),
        ({"sasl_enabled_mechanisms": ""}, "is empty"),
        ({"sasl_jaas_config": ""}, "offers PLAIN, but has no user"),
        ({"sasl_jaas_config": 'PlainLoginModule required user_a="hunter2"'}, "is malformed"),
        ({"sasl_jaas_config": 'a.LdapModule required user_a="hunter2";'}, "does not have"),
        ({"sasl_server_callback_handler_class": "a.Handler"}, "is malformed"),
        ({"sasl_scram_initial_users_file": "missing"}, "cannot read missing"),
        ({"max_connections_per_ip_overrides": "1.2.3:4"}, "no IP address"),
        (
            {
                "sasl_enabled_mechanisms": "PLAIN",
                "sasl_mechanism_inter_broker_protocol": "OAUTHBEARER",
            },
            "does not offer",
        ),
    ],
)
async def test_a_wrong_setting_stops_the_start(serve, tmp_path, settings, message) -> None:
    with pytest.raises(ConfigError, match=message) as refused:
        await serve(**settings).__aenter__()
    assert "hunter2" not in f"{refused.value} {refused.value.hint}"
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "limit",
    [
        {"listener.name.out.max.connections": "1"},
        {"max.connections": "2"},
        {"max.connections.per.ip": "2"},
        {"max.connections.per.ip": "1", "max.connections.per.ip.overrides": "127.0.0.1:2"},
    ],
    ids=str,
)
async def test_connections_over_a_limit_are_refused(tmp_path, limit) -> None:
    own = {"listeners": "IN://127.0.0.1:0,OUT://127.0.0.1:0", "log.dirs": str(tmp_path)}
    async with AsyncExitStack() as stack:
        config = BrokerConfig.from_properties(PROTOCOLS | own | limit)
        server = await stack.enter_async_context(BrokerServer(config))
        for name in "OUT", "IN":
            client = await RawClient.connect(str(server.addresses[name]))
            assert (await metadata(await stack.enter_async_context(client))).brokers
        async with await RawClient.connect(str(server.addresses["OUT"])) as client:
            await expect_closed(client)


async def test_each_listener_has_its_own_addresses_and_apis(tmp_path) -> None:
    [port] = free_ports(1)
    shared = PROTOCOLS | {"controller.listener.names": "CONTROLLER", VOTERS: f"1@127.0.0.1:{port}"}
    inner, outer = "IN://127.0.0.1:0", "OUT://127.0.0.1:0"
    nodes = {
        1: {"listeners": f"{inner},{outer},CONTROLLER://127.0.0.1:{port}"},
        2: {"listeners": f"{outer},{inner}", "inter.broker.listener.name": "IN"},
        3: {"listeners": inner},
    }
    async with AsyncExitStack() as stack:
        servers = {}
        for node, own in nodes.items():
            own |= {"node.id": str(node), "log.dirs": str(tmp_path / str(node))}
            if node < 3:
                own["advertised.listeners"] = f"OUT://out{node}.test:{node}"
            config = BrokerConfig.from_properties(shared | own)
            servers[node] = await stack.enter_async_context(BrokerServer(config))
        await until(lambda: len(servers[2]._services.metadata.live_brokers()) == 3)

        async def connect(node: int, name: str) -> RawClient:
            client = await RawClient.connect(str(servers[node].addresses[name]))
            return await stack.enter_async_context(client)

        m = messages.create_topics.request
        rows = tuple(
            m.CreatableReplicaAssignment(partition_index=n, broker_ids=(n + 1,)) for n in range(3)
        )
        topic = m.CreatableTopic(
            name="a", num_partitions=-1, replication_factor=-1, assignments=rows
        )
        await (await connect(2, "OUT")).call(19, 5, m.CreateTopicsRequest(topics=(topic,)))
        await until(lambda: "a" in servers[2]._services.metadata.topics)
        for name, expected in (
            ("IN", {node: server.addresses["IN"] for node, server in servers.items()}),
            ("OUT", {1: ("out1.test", 1), 2: ("out2.test", 2)}),
        ):
            client = await connect(2, name)
            cluster = await client.call(60, 2, messages.describe_cluster.DescribeClusterRequest())
            assert {one.broker_id: (one.host, one.port) for one in cluster.brokers} == expected
            response = await metadata(client)
            assert {one.node_id: (one.host, one.port) for one in response.brokers} == expected
        [_, _, unreachable] = response.topics[0].partitions
        assert (unreachable.leader_id, unreachable.error_code) == (-1, ErrorCode.listener_not_found)

        for name, served, refused in ("CONTROLLER", 52, 0), ("IN", 0, 52):
            client = await connect(1, name)
            versions = await client.call(18, 0, messages.api_versions.ApiVersionsRequest())
            assert {served, refused} & {one.api_key for one in versions.api_keys} == {served}
            await client.send_bytes(bytes((0, 0, 0, 10, 0, refused, 0, 0, 0, 0, 0, 1, 255, 255)))
            await expect_closed(client)


async def test_a_controller_listener_serves_no_records(tmp_path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings = PROTOCOLS | {
        "listeners": f"IN://127.0.0.1:0,OUT://127.0.0.1:0,CONTROLLER://{address}",
        "controller.listener.names": "CONTROLLER",
        VOTERS: f"1@{address}",
    }
    wanted = [{"topic": "orders", "partitions": [{"partition_max_bytes": 999}]}]
    async with Guarded() as world:
        client = await world.connect(await world.start(tmp_path, **settings))
        await client.create_topics("orders")
        await client.produce("orders")
        [topic] = (await client.ask("fetch", 12, topics=wanted, max_bytes=999)).responses
        assert topic.partitions[0].records
        other = await world.enter_async_context(await User.connect(address))
        for replica_id in -1, 1:
            response = await other.ask(
                "fetch", 12, topics=wanted, max_bytes=999, replica_id=replica_id
            )
            assert (response.error_code, len(response.responses)) == (ErrorCode.invalid_request, 0)
