"""Output buffering, and dead letters for rows that the producer rejects."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from flowlog.streams.on_error import Dlq
from flowlog.streams.ports import OutRow, Refused
from flowlog.streams.runtime.results.counters import Tally
from flowlog.streams.runtime.results.failures import Failures
from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.stored.dead_letters import PREFIX
from flowlog.streams.transports.memory.log import Message
from tests.streams.runtime.results.test_failures import inputs


class Recorder:
    """A sender that rejects everything for the topic `full`."""

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, topic: str, rows: Sequence[OutRow], partition: int = -1) -> Sequence[Refused]:
        if topic == "full":
            return [(ValueError("too large"), row) for row in rows]
        self.sent.append((topic, list(rows)))
        return []

    def send_to(self, topic: str, partition: int, rows: Sequence[Any]) -> None:
        self.sent.append((topic, partition, list(rows)))


def test_rows_are_signed_and_sent_once_before_the_watermarks() -> None:
    outputs, sender = Outputs(lambda *_: None), Recorder()
    outputs.sign("t", b"!")
    outputs.add_to("t", 1, [(None, b"watermark", 5)])
    outputs.add_to("t", 2, [])
    for value in (b"v", None):
        outputs.append_to("t")((b"k", value, 5, None, None))
    outputs.drain(sender)
    outputs.drain(sender)
    assert sender.sent == [
        ("t", [(b"k", b"v!", 5, None, None), (b"k", b"!", 5, None, None)]),
        ("t", 1, [(None, b"watermark", 5)]),
    ]


def test_a_rejected_row_becomes_a_dead_letter_in_the_same_drain() -> None:
    outputs = Outputs(lambda _, refused: failures.handle(refused[0], None, refused[1][4]))
    tally = Tally()
    failures, sender = Failures("shop.v2", Dlq(), outputs, tally, inputs()), Recorder()
    source = Message("in", 2, 7, (b"k", b"v", -1, [("trace", b"1")], None))
    outputs.append_to("full")((None, b"result", 5, None, source))
    outputs.drain(sender)
    [(topic, [(key, value, timestamp_ms, headers, _)])] = sender.sent
    assert (topic, key, value) == ("shop-dlq", b"k", b"v")
    assert timestamp_ms > 10**12, "the time of the failure"
    assert headers[0] == ("trace", b"1")
    origin = [dict(headers)[PREFIX + name] for name in ("topic", "partition", "offset", "step")]
    assert origin == [b"in", b"2", b"7", b""]
    assert tally.steps == {"?": {"dead_letters": 1}}
