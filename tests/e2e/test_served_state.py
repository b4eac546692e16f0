"""A real worker's state, as its callers and its console get it."""

import asyncio
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from uuid import uuid4

import httpx
import numpy as np
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from tests.console.api import Api
from tests.waiting import DEADLINE_S, stretched

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]


@dataclass
class Seen:
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=2))
    counts: Counter[str] = field(default_factory=Counter)
    groups: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    sums: np.ndarray = field(default_factory=lambda: np.zeros((1, 2), np.int8))


@pytest.fixture
def app():
    return fl.App(f"app-{uuid4().hex[:8]}", partitions=1)


def test_queries_and_the_console_show_collections_and_arrays(app, flowlog_broker, tmp_path):
    numbers = app.topic(app.name, key=str, value=int)

    @app.table(numbers)
    def seen(state: Seen, number: int) -> Seen:
        parity = "odd" if number % 2 else "even"
        state.recent.append(number)
        state.counts[parity] += 1
        state.groups[parity].append(number)
        state.sums += number
        return state

    address = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        app.running(flowlog_broker.bootstrap, state_dir=tmp_path, http=address) as client,
        httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=DEADLINE_S) as http,
    ):
        for number in 1, 2, 3:
            client.send(numbers, number, key="ada")
        client.caught_up()
        state = client.get(seen, "ada")
        answers = [
            http.get("/v1/tables/seen").json(),
            http.post("/v1/lookups/seen", json={"keys": ["ada"]}).json(),
            Api(http).get_when(bool, "table/rows", app=app.name, table="seen"),
        ]
    assert (state.recent, state.counts.most_common(1)) == (deque([2, 3]), [("odd", 2)])
    assert (state.groups["none"], repr(state.sums)) == ([], repr(np.full((1, 2), 6, np.int8)))
    shown = {
        "recent": [2, 3],
        "counts": {"odd": 2, "even": 1},
        "groups": {"odd": [1, 3], "even": [2]},
        "sums": {"$array": "int8", "shape": [1, 2], "data": [[6, 6]]},
    }
    assert [answer["entries"][0]["value"] for answer in answers] == [shown] * 3


def test_tasks_go_on_under_a_flood_of_lookups(app, flowlog_broker, tmp_path):
    numbers = app.topic(app.name, key=str, value=int)
    counts = numbers.count(name="counts")
    caller_count, record_count = 100, 1_000

    async def ask_until_all_are_counted():
        while await counts.get("ada") != record_count:
            pass

    async def program():
        async with app.connect(flowlog_broker.bootstrap), asyncio.timeout(stretched(DEADLINE_S)):
            assert await counts.get("ada") is None
            callers = asyncio.gather(*(ask_until_all_are_counted() for _ in range(caller_count)))
            await asyncio.gather(*(numbers.send(1, key="ada") for _ in range(record_count)))
            await callers

    with app.running(flowlog_broker.bootstrap, state_dir=tmp_path, http="127.0.0.1:0"):
        asyncio.run(program())
