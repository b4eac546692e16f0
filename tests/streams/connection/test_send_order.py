"""Async sends keep the order of their calls, also while some wait for the registry."""

import asyncio
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.registry.errors import RegistryError
from flowlog.registry.waiting import Pending


@pytest.fixture
def site():
    """A topic whose format asks a registry, which answers when the test says so."""
    answer, app = Future(), fl.App("shop")

    def encode(number):
        if not answer.done():
            raise Pending(answer)
        site.asked_count += 1
        answer.result()
        return b"%d" % number

    topic = app.topic("numbers", value=fl.serde(int, encode=encode, decode=int))
    topic.to(app.topic("out", value=int))

    async def begin(*values):
        tasks = [asyncio.create_task(topic.send(value, key="k")) for value in values]
        await asyncio.sleep(0)
        return tasks

    with app.test(partitions=1) as t:
        site = SimpleNamespace(answer=answer, begin=begin, asked_count=0)
        site.sent = lambda: [record.value for record in t.read("out")]
        yield site


def test_a_send_does_not_overtake_those_that_have_waited(site):
    async def main():
        early = await site.begin(0, 1, 2)
        site.answer.set_result(None)
        late = await site.begin(3, 4)
        return [sent.offset for sent in await asyncio.gather(*early, *late)]

    offsets = asyncio.run(main())
    assert offsets == sorted(offsets)
    assert site.sent() == [0, 1, 2, 3, 4]


def test_a_send_that_is_cancelled_or_wrong_leaves_the_others_in_order(site):
    async def main():
        tasks = await site.begin(0, 1, "two", 3)
        tasks[0].cancel()
        await asyncio.wait(tasks[:1])
        site.answer.set_result(None)
        return await asyncio.gather(*tasks[1:], *await site.begin(4), return_exceptions=True)

    assert isinstance(asyncio.run(main())[1], ConfigError)
    assert site.sent() == [1, 3, 4]


def test_sends_that_wait_together_fail_together(site):
    """Else each would wait for a timeout of its own, one after the other."""

    async def main():
        tasks = await site.begin(0, 1, 2)
        site.answer.set_exception(RegistryError("away"))
        return await asyncio.gather(*tasks, return_exceptions=True)

    assert [type(one) for one in asyncio.run(main())] == [RegistryError] * 3
    assert (site.asked_count, site.sent()) == (1, [])
