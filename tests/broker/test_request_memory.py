"""Large requests take turns: no more than the limit and one of them are in memory at once."""

from __future__ import annotations

import random

import pytest

from flowlog.broker.request_memory import RequestMemory

LIMIT = 100
LARGEST = 150


class Sender:
    """Sends one request, a byte at a time, while it may."""

    def __init__(self, memory: RequestMemory, size: int) -> None:
        self._memory = memory
        self._left = size
        self._held = 0
        self._must_wait = False
        self.is_done = False

    def on_room(self) -> None:
        self._must_wait = False
        if not self.is_done:
            self._ask()

    def _ask(self) -> None:
        self._must_wait = self._must_wait or not self._memory.may_keep_sending(self.on_room)

    def send(self) -> None:
        if self._must_wait or not self._left:
            return
        self._left -= 1
        self._held += 1
        self._memory.change(1)
        if self._left:
            self._ask()
        else:
            self._memory.leave(self.on_room)

    @property
    def is_whole(self) -> bool:
        return not self._left

    def end(self) -> None:
        """Its request is carried out, or it is gone."""
        self.is_done = True
        self._memory.change(-self._held)
        self._memory.leave(self.on_room)


@pytest.mark.parametrize("seed", range(20))
def test_every_request_gets_its_turn_and_the_limit_is_passed_by_one_at_most(seed: int) -> None:
    """Whether others go on, stop in the middle, or leave."""
    rng = random.Random(seed)
    memory = RequestMemory(LIMIT)
    senders = [Sender(memory, rng.randrange(1, LARGEST)) for _ in range(40)]
    left = senders.copy()
    for _ in range(100_000):
        if not left:
            break
        sender = rng.choice(left)
        sender.send()
        assert memory.taken_bytes <= LIMIT + LARGEST + len(senders), "a byte of each comes too late"
        if (sender.is_whole and rng.random() < 0.1) or rng.random() < 0.001:
            sender.end()
            left.remove(sender)
    assert not left
    assert memory.taken_bytes == 0
    assert not memory.has_waiting


def test_one_client_at_a_time_goes_on_where_there_is_no_room() -> None:
    memory = RequestMemory(LIMIT)
    memory.change(LIMIT)
    called: list[str] = []
    first, second, third = (lambda name=name: called.append(name) for name in "abc")
    assert memory.may_keep_sending(first)
    assert not memory.may_keep_sending(second)
    assert not memory.may_keep_sending(third)
    assert memory.may_keep_sending(first)
    memory.leave(third)
    memory.leave(first)
    assert called == ["b"]
    assert memory.may_keep_sending(second)
    assert not memory.may_keep_sending(first)
    memory.change(-1)
    assert called == ["b", "a"]


def test_without_a_limit_nobody_waits() -> None:
    memory = RequestMemory(-1)
    memory.change(2**40)
    assert all(memory.may_keep_sending(lambda: None) for _ in range(100))
    assert not memory.has_waiting
