"""How a node connects and logs in to another."""

from __future__ import annotations

import asyncio
import math
from contextlib import closing

import anyio
import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.peers import Address, Peer, PeerError
from flowlog.broker.security.dialers import dialer_for
from flowlog.broker.server import BrokerServer
from flowlog.security.sasl import MECHANISMS, LoginError, advance, client_login
from flowlog.wire import codec, messages
from tests.broker.security.raw import connect, log_in
from tests.broker.security.secured import NODE_USER, PLAIN_MODULE

pytestmark = pytest.mark.anyio

METADATA = 3, 9, messages.metadata.MetadataRequest(topics=())


def peer_of(server: BrokerServer, changes: dict[str, str]) -> closing[Peer]:
    config = BrokerConfig({**server.config.properties, **changes})
    return closing(Peer(Address(*server.address), "", dialer_for(config, config.quorum_security)))


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_a_node_logs_in_as_its_own_user(serve, keys, mechanism: str) -> None:
    token = keys.write("token", keys.token(NODE_USER))
    server = serve(
        sasl_mechanism_inter_broker_protocol=mechanism,
        sasl_oauthbearer_token_endpoint_url=f"file:{token}",
    )
    async with server:
        with peer_of(server, {}) as peer:
            await peer.call(*METADATA, timeout_s=60)
            assert [one.client.principal for one in server._connections] == [f"User:{NODE_USER}"]


async def test_a_wrong_password_is_logged_on_both_sides(serve, caplog) -> None:
    line = f'{PLAIN_MODULE} required username="{NODE_USER}" password="wrong";'
    async with serve() as server:
        with peer_of(server, {"sasl.jaas.config": line}) as peer, pytest.raises(PeerError):
            await peer.call(*METADATA, timeout_s=60)
    assert "the login to the node at" in caplog.text
    assert f"wrong password for '{NODE_USER}'" in caplog.text


async def test_a_nodes_certificate_must_name_its_host(serve, keys, caplog) -> None:
    async with serve(ssl_keystore_location=keys.certificate("elsewhere", ["other.test"])) as server:
        with peer_of(server, {}) as peer, pytest.raises(PeerError, match="mismatch"):
            await peer.call(*METADATA, timeout_s=60)
        assert "TLS with the node at" in caplog.text
        with peer_of(server, {"ssl.endpoint.identification.algorithm": ""}) as peer:
            await peer.call(*METADATA, timeout_s=60)


async def test_a_chain_of_requests_goes_on_across_a_new_login(serve) -> None:
    body, responses = codec.write_request(*METADATA), []

    def follow_up(response: memoryview) -> bytes | None:
        responses.append(codec.read_response(3, 9, response))
        if len(responses) == 2:  # The session ends on both sides.
            [connection] = server._connections
            connection.client.login._timer._run()
            peer._link.login_due_s = -math.inf
        return body if len(responses) < 4 else None

    async with serve(connections_max_reauth_ms=3_600_000) as server:
        with peer_of(server, {}) as peer:
            await peer.exchange(3, 9, body, timeout_s=60, follow_up=follow_up)
            assert 0 < peer._link.login_due_s - asyncio.get_running_loop().time() < 3600
    assert len(responses) == 4


async def test_a_node_without_its_metadata_refuses_no_user_for_good(
    serve, keys, monkeypatch, caplog
) -> None:
    """The user may be one that it has not heard of yet."""
    unknown = keys.client() | {"sasl.username": "new"}
    async with serve() as server:
        async with await connect(server.bootstrap, keys) as client:
            with pytest.raises(LoginError):
                await log_in(client, unknown)
        monkeypatch.setattr(BrokerServer, "has_current_metadata", False)
        async with await connect(server.bootstrap, keys) as client:
            with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                await log_in(client, unknown)
    assert "has not loaded the current users yet" in caplog.messages[-1]
    assert "unknown user" not in caplog.messages[-1]


async def test_a_user_that_is_loaded_in_the_middle_of_its_login_can_try_again(
    serve, keys, monkeypatch, caplog
) -> None:
    """Its proof is for the salt that the broker has invented for an unknown user."""
    settings = keys.client()
    async with serve() as server:
        async with await connect(server.bootstrap, keys) as client:
            requests, response = client_login(settings).requests(), None
            with monkeypatch.context() as starting:
                starting.setattr(BrokerServer, "scram_credentials", {})
                for _ in "handshake", "name":
                    response = await client.call(*advance(requests, response))
            with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                await client.call(*advance(requests, response))
        async with await connect(server.bootstrap, keys) as client:
            await log_in(client, settings)
    assert "was loaded only during the login" in caplog.text
    assert "wrong password" not in caplog.text
