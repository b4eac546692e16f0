"""What a SASL listener serves before, during and after a login."""

from __future__ import annotations

import base64
import logging
import struct
from contextlib import suppress

import anyio
import pytest
from kio.schema.errors import ErrorCode
from scramp import ScramClient

from benchmarks.wire import produce_request, record_batch
from flowlog.security.sasl import MECHANISMS, LoginError
from flowlog.wire import messages
from flowlog.wire.schema import api_numbers
from tests.broker.raw_client import RawClient
from tests.broker.security.raw import (
    authenticate,
    connect,
    expect_closed,
    handshake,
    log_in,
    metadata,
)
from tests.broker.security.secured import NODE_PASSWORD, PASSWORDS

pytestmark = pytest.mark.anyio


async def test_before_a_login_every_other_api_closes_the_connection(serve, caplog) -> None:
    others = set(api_numbers()) - {17, 18, 36}
    async with serve("SASL_PLAINTEXT") as server:
        for key in others:
            async with await RawClient.connect(server.bootstrap) as client:
                await client.send_bytes(struct.pack(">ihhihb", 11, key, 0, 1, -1, 0))
                await expect_closed(client)
    assert caplog.text.count("needs a login") == len(others)


@pytest.mark.parametrize("acks", [0, 1])
@pytest.mark.parametrize("state", ["new", "shaken", "refused", "again", "behind a handshake"])
async def test_nothing_is_appended_without_a_login(serve, keys, state: str, acks: int) -> None:
    request = produce_request("orders", 0, record_batch(1, b"x"), acks=acks)
    async with serve() as server:
        async with await connect(server.bootstrap, keys) as client:
            await log_in(client, keys.client("PLAIN"))
            topics = (messages.metadata.MetadataRequestTopic(name="orders"),)
            await client.call(3, 9, messages.metadata.MetadataRequest(topics=topics))
            await client.send_bytes(request)
            await metadata(client) if not acks else await client.receive_frame()
        log = server._services.partitions.find("orders", 0).log
        assert log.log_end_offset == 1
        async with await connect(server.bootstrap, keys) as client:
            if state == "again":
                await log_in(client, keys.client("PLAIN"))
            if state == "behind a handshake":
                hello = struct.pack(">ihhihh5s", 17, 17, 1, 1, -1, 5, b"PLAIN")
                await client.send_bytes(hello + request)
                await client.receive_frame()
            else:
                if state != "new":
                    await handshake(client, "PLAIN")
                if state == "refused":
                    assert (await authenticate(client, b"\0alice\0wrong")).error_code
                with suppress(anyio.BrokenResourceError):
                    await client.send_bytes(request)
            await expect_closed(client)
        assert log.log_end_offset == 1


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_a_login_names_the_principal(serve, keys, mechanism: str) -> None:
    async with serve() as server, await connect(server.bootstrap, keys) as client:
        await log_in(client, keys.client(mechanism, "bob"))
        assert [one.client.principal for one in server._connections] == ["User:bob"]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
async def test_an_unknown_user_looks_like_a_wrong_password(
    secured, keys, mechanism, caplog
) -> None:
    errors = set()
    for user in "alice", "a-misplaced-secret":
        settings = keys.client(mechanism) | {"sasl.username": user, "sasl.password": "a-guess"}
        async with await connect(secured.bootstrap, keys) as client:
            with pytest.raises(LoginError) as refused:
                await log_in(client, settings)
            await expect_closed(client)
        errors.add(str(refused.value))
    assert len(errors) == 1
    assert "wrong password for 'alice'" in caplog.text
    assert "a-guess" not in caplog.text
    assert "a-misplaced-secret" not in caplog.text


async def test_an_unknown_user_keeps_a_salt_of_the_usual_shape(secured, keys) -> None:
    async def challenge(user: str) -> tuple[bytes, bytes]:
        async with await connect(secured.bootstrap, keys) as client:
            await handshake(client, "SCRAM-SHA-512")
            reply = await authenticate(client, f"n,,n={user},r=abc".encode())
        _, salt, iterations = bytes(reply.auth_bytes).split(b",")
        return base64.b64decode(salt[2:]), iterations

    known, unknown, again, other = [await challenge(one) for one in ("alice", "x", "x", "y")]
    assert unknown == again != other
    assert (len(unknown[0]), unknown[1]) == (len(known[0]), known[1])


@pytest.mark.parametrize(
    ("mechanism", "message"),
    [
        ("PLAIN", b"admin\0alice\0alice-secret"),
        ("PLAIN", b"\0nobody\0"),
        ("PLAIN", b"\0alice\0alice-secret\0"),
        ("PLAIN", b"\xff"),
        ("SCRAM-SHA-256", b"n,a=admin,n=alice,r=abc"),
        ("SCRAM-SHA-256", b"n,,n=alice,r=abc,tokenauth=true"),
        ("SCRAM-SHA-256", b"\xff"),
        *((mechanism, b"") for mechanism in MECHANISMS),
    ],
)
async def test_a_bad_message_fails_the_login(secured, keys, mechanism, message) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        await handshake(client, mechanism)
        response = await authenticate(client, message)
        assert response.error_code == ErrorCode.sasl_authentication_failed
        await expect_closed(client)


@pytest.mark.parametrize(("before", "after", "works"), [("abc", "", True), ("", "x", False)])
async def test_the_final_nonce_must_end_with_the_servers(
    secured, keys, before, after, works
) -> None:
    """librdkafka before 2.6.1 puts its own nonce in front once more."""
    scram = ScramClient(["SCRAM-SHA-256"], "alice", PASSWORDS["alice"], c_nonce="abc")
    async with await connect(secured.bootstrap, keys) as client:
        await handshake(client, "SCRAM-SHA-256")
        first = await authenticate(client, scram.get_client_first().encode())
        scram.set_server_first(bytes(first.auth_bytes).decode())
        scram.nonce = f"{before}{scram.nonce}{after}"
        final = await authenticate(client, scram.get_client_final().encode())
    assert (not final.error_code) == works


async def test_steps_out_of_order_are_refused(secured, keys) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        response = await authenticate(client, b"\0alice\0alice-secret")
        assert response.error_code == ErrorCode.illegal_sasl_state
        await expect_closed(client)
    async with await connect(secured.bootstrap, keys) as client:
        await handshake(client, "PLAIN")
        assert (await handshake(client, "PLAIN")).error_code == ErrorCode.illegal_sasl_state
        await expect_closed(client)
    async with await connect(secured.bootstrap, keys) as client:
        response = await handshake(client, "GSSAPI")
        assert response.error_code == ErrorCode.unsupported_sasl_mechanism
        assert tuple(response.mechanisms) == MECHANISMS
        await expect_closed(client)


@pytest.mark.parametrize("password", ["alice-secret", "wrong"])
async def test_after_version_0_of_the_handshake_messages_come_bare(secured, keys, password) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        await handshake(client, "PLAIN", version=0)
        message = f"\0alice\0{password}".encode()
        await client.send_bytes(len(message).to_bytes(4) + message)
        if password == "wrong":
            await expect_closed(client)
        else:
            assert await client.receive_frame() == b""
            assert (await metadata(client)).brokers


@pytest.mark.parametrize("renews", [True, False])
async def test_a_session_ends_unless_the_client_logs_in_again(serve, keys, renews, caplog) -> None:
    async with (
        serve(connections_max_reauth_ms=3_600_000) as server,
        await connect(server.bootstrap, keys) as client,
    ):
        assert 0 < await log_in(client, keys.client()) < 3600
        [connection] = server._connections
        connection.client.login._timer._run()  # An hour later.
        if renews:
            await log_in(client, keys.client())
            assert (await metadata(client)).brokers
        else:
            await client.send(3, 9, messages.metadata.MetadataRequest(topics=None))
            await expect_closed(client)
            assert "the session of 'alice' has ended" in caplog.text


@pytest.mark.parametrize(("mechanism", "user"), [("PLAIN", "admin"), ("SCRAM-SHA-256", "alice")])
async def test_a_connection_keeps_its_user_and_mechanism(secured, keys, mechanism, user) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        await log_in(client, keys.client("PLAIN", "alice"))
        with pytest.raises(LoginError):
            await log_in(client, keys.client(mechanism, user))
        await expect_closed(client)


async def test_a_token_limits_the_session(secured, keys) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        assert 0 < await log_in(client, keys.client("OAUTHBEARER")) < 600


async def test_large_frames_need_a_login(secured, keys, caplog) -> None:
    async with await connect(secured.bootstrap, keys) as client:
        await client.send_bytes((65_537).to_bytes(4))
        await expect_closed(client)
    assert "65536 are allowed" in caplog.text


@pytest.mark.parametrize("protocol", ["SSL", "SASL_SSL", "SASL_PLAINTEXT"])
async def test_a_silent_client_is_closed(serve, protocol: str, caplog) -> None:
    async with (
        serve(protocol, connections_max_login_ms=10) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        await expect_closed(client)
    assert "connections.max.login.ms" in caplog.text


async def test_a_failure_is_not_answered_before_its_delay(serve, keys, caplog) -> None:
    server = serve(connection_failed_authentication_delay_ms=3_600_000)
    async with server, await connect(server.bootstrap, keys) as client:
        await handshake(client, "PLAIN")
        request = messages.sasl_authenticate.SaslAuthenticateRequest(auth_bytes=b"\0alice\0wrong")
        await client.send(36, 1, request)
        async with await connect(server.bootstrap, keys) as other:
            await log_in(other, keys.client())
        assert "wrong password" in caplog.text
        for connection in tuple(server._connections):
            connection.abort()
        await expect_closed(client)


async def test_secrets_are_in_no_description_and_no_log(serve, keys, caplog) -> None:
    caplog.set_level(logging.DEBUG)
    m = messages.describe_configs.request
    resource = m.DescribeConfigsResource(
        resource_type=4, resource_name="1", configuration_keys=None
    )
    request = m.DescribeConfigsRequest(resources=(resource,), include_synonyms=True)
    async with serve() as server, await connect(server.bootstrap, keys) as client:
        await log_in(client, keys.client("PLAIN"))
        response = await client.call(32, 4, request)
    [row] = (one for one in response.results[0].configs if one.name == "sasl.jaas.config")
    assert (row.value, row.is_sensitive, len(row.synonyms)) == (None, True, 1)
    for secret in NODE_PASSWORD, *PASSWORDS.values():
        assert secret not in f"{response} {caplog.text} {server.config}"
