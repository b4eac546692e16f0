"""What the direct reader does beyond the contract in `test_transports`: errors and jumps."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.direct.partition_reader import DirectPartitionReader
from flowlog.client.errors import ClientError, is_transient
from flowlog.records.native import codec
from tests.client.direct.scripted import DEADLINE_S, ScriptedBroker
from tests.client.direct.scripted_log import ScriptedTopic
from tests.waiting import Deadline

pytestmark = pytest.mark.skipif(codec is None, reason="needs the native codec")

PART, OTHER = ("t", 0), ("t", 1)


class Site:
    def __init__(self, opened):
        self._opened, self._server = opened, opened.enter_context(closing(ScriptedBroker()))
        self.logs, self.values = ScriptedTopic(self._server, 2).logs, []
        for value in b"a", b"b", b"c":
            self.logs[0].write(value)

    def open(self, offsets, *, is_strict):
        settings = self._server.settings({"auto.offset.reset": "latest"})
        reader = DirectPartitionReader(settings, is_strict=is_strict)
        self.reader = self._opened.enter_context(closing(reader))
        reader.assign(offsets)

    def poll_until(self, reached):
        deadline = Deadline(DEADLINE_S)
        while not reached():
            deadline.check()
            for batch in self.reader.poll(0.02, limit=100).batches.values():
                self.values += [message.value() for message in batch]

    def failure(self):
        with pytest.raises(ClientError) as caught:
            self.poll_until(lambda: False)
        return caught.value


@pytest.fixture
def site():
    with ExitStack() as opened:
        yield Site(opened)


def test_an_assignment_replaces_the_last_one(site):
    site.logs[1].write(b"x", b"y")
    site.open({PART: 0, OTHER: 0}, is_strict=True)
    site.reader.assign({OTHER: 1})
    polled = site.reader.poll(DEADLINE_S, limit=1)
    assert ([one.value() for one in polled.batches[OTHER]], polled.ends) == ([b"y"], {OTHER: 2})
    assert site.reader.seen_ends([PART, OTHER]) == {OTHER: 2}


@pytest.mark.parametrize("is_strict", [True, False])
def test_damage_is_raised_or_logged_after_the_records_before_it(site, caplog, is_strict):
    log = site.logs[0]
    log.damage = log.batches[1], log.batches[1][:-2] + b"??"
    site.open({PART: 0}, is_strict=is_strict)
    if is_strict:
        assert site.failure().code == "RECORDS_DAMAGED"
    else:
        site.poll_until(lambda: "records that cannot be read" in caplog.text)
    assert site.values == [b"a"]


def test_a_missing_permission_is_always_raised(site):
    site.logs[0].error = ErrorCode.topic_authorization_failed
    site.open({PART: 0}, is_strict=False)
    assert site.failure().code == "NOT_ALLOWED"


def test_deleted_records_are_reported_and_the_rest_is_read(site, caplog):
    site.logs[0].start = 2
    site.open({PART: 1}, is_strict=True)
    site.poll_until(lambda: site.values == [b"c"])
    assert "cannot read t-0 at offset 1" in caplog.text


def test_a_restore_starts_again_if_its_changelog_has_shrunk(site):
    site.open({PART: 9}, is_strict=True)
    assert is_transient(site.failure())
    assert not site.values
