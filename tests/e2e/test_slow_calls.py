"""Calls with state on real workers that are killed, and a service that refuses for a while."""

import asyncio
import json
import time
from collections import defaultdict
from contextlib import ExitStack
from uuid import uuid4

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import flowlog as fl
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

KEY_COUNT, CALLS_PER_KEY = 20, 40
SESSION = {
    "group.protocol": "classic",
    "session.timeout.ms": "6000",
    "heartbeat.interval.ms": "500",
}
CHATS = """
import asyncio
import random

import flowlog as fl

app = fl.App("NAME", partitions=2)


@app.stream(app.topic("NAME", key=str, value=int), to="NAME-out", retry=fl.retry(30, backoff=1))
async def chat(number: int, history: fl.State[list[int]]) -> list[int]:
    history.value = [*(history.value or ()), number]
    await asyncio.sleep(random.random() / 5)
    if random.random() < 0.1:
        raise ConnectionError
    return history.value
"""


@pytest.mark.real_starts
@pytest.mark.parametrize(
    "broker", ["flowlog_broker", pytest.param("kafka", marks=pytest.mark.kafka)]
)
def test_each_key_gets_its_replies_once_and_in_order_through_a_kill_and_a_rebalance(
    broker, request, tmp_path
):
    bootstrap, name = request.getfixturevalue(broker).bootstrap, f"app-{uuid4().hex[:8]}"
    (tmp_path / "chats.py").write_text(CHATS.replace("NAME", name))
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for created in admin.create_topics([NewTopic(name, 2), NewTopic(f"{name}-out", 2)]).values():
        created.result()
    first, second, third = (
        WorkerProcess(str(tmp_path / "chats.py"), bootstrap, tmp_path, disk, SESSION)
        for disk in ("first", "second", "third")
    )

    def wait_for(count):
        wait_until(lambda: len(read_committed(bootstrap, f"{name}-out")) >= count, "replied")

    with producing(bootstrap) as producer:
        for number in range(CALLS_PER_KEY):
            for key in range(KEY_COUNT):
                producer.produce(name, str(number), str(key))
    with ExitStack() as stack:
        for worker in first, second, third:
            stack.callback(worker.close)
        first.start()
        wait_for(50)
        first.kill()
        second.start()
        wait_for(300)
        third.start()
        wait_for(KEY_COUNT * CALLS_PER_KEY)
    replies = defaultdict(list)
    for reply in read_committed(bootstrap, f"{name}-out"):
        replies[reply.key()].append(json.loads(reply.value()))
    histories = [list(range(count + 1)) for count in range(CALLS_PER_KEY)]
    assert list(replies.values()) == [histories] * KEY_COUNT
    assert read_committed(bootstrap, f"{name}-flowlog-calls-changelog"), "no record has waited"


@pytest.mark.parametrize("independent", [False, True])
def test_after_an_orderly_stop_only_the_unfinished_call_is_made_again(
    flowlog_broker, tmp_path, monkeypatch, independent
):
    monkeypatch.setattr("flowlog.streams.runtime.step_runner.FINISH_S", 0.5)
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app, called, ids = fl.App(name, partitions=1), [], []
    numbers = app.topic(name, value=int)

    @app.stream(numbers, to=f"{name}-out", independent=independent)
    async def ask(number: int, ctx: fl.Ctx) -> int:
        called.append(number)
        if number == 0:
            ids.append(ctx.id)
            if len(ids) == 1:
                await asyncio.Event().wait()
        return number

    with app.running(bootstrap, state_dir=tmp_path / "first") as client:
        for number in range(301):
            client.send(numbers, number)
        wait_until(lambda: len(called) == 301, "all calls are made")
    with app.running(bootstrap, state_dir=tmp_path / "second") as client:
        client.caught_up()
    assert (called[301:], len(set(ids))) == ([0], 1)
    results = [int(result.value()) for result in read_committed(bootstrap, f"{name}-out")]
    assert results == ([*range(1, 301), 0] if independent else [*range(301)])


def test_a_step_that_is_asked_to_pause_sends_no_further_requests(flowlog_broker, tmp_path):
    name = f"app-{uuid4().hex[:8]}"
    app, requests_s = fl.App(name, partitions=1), []
    numbers = app.topic(name, value=int)

    @app.stream(numbers, to=f"{name}-out", concurrency=4, retry=fl.retry(2))
    async def ask(number: int) -> int:
        requests_s.append(time.monotonic())
        await asyncio.sleep(0)
        if (left_s := requests_s[0] + 1 - time.monotonic()) > 0:
            raise fl.RetryLaterError("too many requests", after_s=left_s + 0.01)
        return number

    async def send_all():
        async with app.running(flowlog_broker.bootstrap, state_dir=tmp_path):
            await asyncio.gather(*(numbers.send(number) for number in range(60)))
            await app.caught_up()

    asyncio.run(send_all())
    assert len(read_committed(flowlog_broker.bootstrap, f"{name}-out")) == 60
    assert 60 < len(requests_s) <= 64


def test_caught_up_waits_for_the_records_that_a_commit_has_passed(flowlog_broker, tmp_path):
    app = fl.App(f"app-{uuid4().hex[:8]}", partitions=1)
    numbers = app.topic(app.name, key=str, value=int)

    @app.stream(numbers)
    async def total(number: int, state: fl.State[int]) -> int:
        await asyncio.sleep(0.4)
        state.value = (state.value or 0) + number
        return state.value

    totals = total.to_table(name="totals")

    async def send_and_read():
        async with app.running(flowlog_broker.bootstrap, state_dir=tmp_path):
            for number in 1, 2, 3:
                await numbers.send(number, key="a")
            await app.caught_up()
            return await totals.get("a")

    assert asyncio.run(send_and_read()) == 6
