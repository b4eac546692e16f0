"""A raw client inside TLS, and single steps of a login."""

from __future__ import annotations

import ssl
from typing import Any

import anyio
import pytest
from anyio.streams.tls import TLSStream

from flowlog.security.sasl import advance, client_login
from flowlog.wire import messages
from tests.broker.raw_client import RawClient

METADATA, HANDSHAKE, AUTHENTICATE = 3, 17, 36


async def connect(bootstrap: str, keys, context: ssl.SSLContext | None = None) -> RawClient:
    tcp = (await RawClient.connect(bootstrap)).stream
    context = context or ssl.create_default_context(cafile=keys.ca)
    try:
        return RawClient(
            await TLSStream.wrap(
                tcp, hostname="localhost", ssl_context=context, standard_compatible=False
            )
        )
    except BaseException:
        await tcp.aclose()
        raise


async def log_in(client: RawClient, settings: dict) -> float:
    """Returns the seconds until the next login is due. Raises LoginError."""
    requests, response = client_login(settings).requests(), None
    while isinstance(step := advance(requests, response), tuple):
        response = await client.call(*step)
    return step


async def handshake(client: RawClient, mechanism: str, version: int = 1) -> Any:
    request = messages.sasl_handshake.SaslHandshakeRequest(mechanism=mechanism)
    return await client.call(HANDSHAKE, version, request)


async def authenticate(client: RawClient, message: bytes) -> Any:
    request = messages.sasl_authenticate.SaslAuthenticateRequest(auth_bytes=message)
    return await client.call(AUTHENTICATE, 1, request)


async def metadata(client: RawClient) -> Any:
    return await client.call(METADATA, 9, messages.metadata.MetadataRequest(topics=None))


async def expect_closed(client: RawClient) -> None:
    with anyio.fail_after(30), pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
        await client.receive_frame()
