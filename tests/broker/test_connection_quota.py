"""However many connections one address wants, others get in."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.connection_quota import ConnectionQuota
from tests.broker.local_broker import LocalBroker
from tests.waiting import until

HERE = "10.0.0.1"
addresses = st.sampled_from([HERE, "10.0.0.2", "10.0.0.3", "10.0.0.4"])


@given(
    connections_max=st.integers(20, 40),
    per_address_max=st.integers(1, 50),
    steps=st.lists(st.tuples(addresses, st.integers(-40, 40)), max_size=10),
)
def test_there_is_always_room_for_another_address_and_for_this_machine(
    connections_max: int, per_address_max: int, steps: list[tuple[str, int]]
) -> None:
    quota = ConnectionQuota(connections_max, per_address_max)
    taken: list[str] = []
    for address, more in steps:
        refusals = [quota.take(address, is_remote=address != HERE) for _ in range(more)]
        taken += [address] * refusals.count(None)
        for _ in range(min(-more, taken.count(address))):
            taken.remove(address)
            quota.give_back(address, is_remote=address != HERE)
        assert len(taken) <= connections_max
        assert taken.count(address) <= per_address_max
    if HERE not in taken:
        assert quota.take(HERE, is_remote=False) is None
    elif len(set(taken)) == 1:
        assert quota.take("10.0.0.5", is_remote=True) is None


def connect(bootstrap: str, source: str) -> socket.socket:
    host, _, port = bootstrap.rpartition(":")
    return socket.create_connection((host, int(port)), source_address=(source, 0))


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("settings", "most"),
    [({"max.connections": "20"}, 18), ({"max.connections.per.ip": "2"}, 2)],
    ids=["by default", "as set"],
)
@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
async def test_one_address_cannot_keep_another_out(settings: dict[str, str], most: int) -> None:
    async with LocalBroker(properties=settings) as broker:
        with ExitStack() as clients:
            for _ in range(30):
                clients.enter_context(connect(broker.bootstrap, "127.0.0.1"))
            await until(lambda: broker._server.connection_count == most)
            clients.enter_context(connect(broker.bootstrap, "127.0.0.2"))
            await until(lambda: broker._server.connection_count == most + 1)
        await until(lambda: broker._server.connection_count == 0)
        with connect(broker.bootstrap, "127.0.0.1"):
            await until(lambda: broker._server.connection_count == 1)
