"""The native JSON of dataclasses, and stand-ins, give what msgspec gives."""

import sys
from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

import flowlog as fl
from flowlog.records.native import codec
from flowlog.running.shipping import pack_app, unpack_app
from flowlog.streams.column_functions import fields_read
from flowlog.streams.serdes import dataclass_json
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.stand_ins import StandIn, partial_decoder
from tests.records.fuzz_dataclasses import fuzz_dataclasses

START_MS = 1_700_000_000_000


@dataclass
class Bid:
    bidder: str
    price: int
    at: int
    note: str
    tags: list[str] = field(default_factory=list)

    @property
    def loud_note(self) -> str:
        return self.note.upper()


def test_random_classes_values_and_damage_give_the_same_results_and_errors():
    assert fuzz_dataclasses(codec, seed=0, rounds=60) > 500


def test_the_code_of_a_class_runs_once_for_each_value():
    calls = count()

    @dataclass
    class Numbered:
        number: int = field(default_factory=calls.__next__)

    @dataclass
    class Checked:
        number: int

        def __post_init__(self):
            self.number += next(calls)

    @dataclass
    class Outer:
        inner: Numbered

    assert serde_for(Outer).decode(b'{"inner":{"x":1}\n}') == Outer(Numbered(0))
    assert serde_for(Checked).decode(b'{"number":10}').number == 11


def changes(bid):
    bid.price += 1


@pytest.mark.parametrize(
    "function",
    [
        changes,
        lambda bid: bid,
        lambda bid: (bid.price, str(bid)),
        lambda bid: lambda: bid.note,
        lambda bid: locals(),
        lambda bid: bid.__dict__,
        lambda bid: bid.loud_note,
        lambda bid: bid.describe(),
        lambda *bids: bids[0].note,
        repr,
    ],
)
def test_a_function_that_does_more_than_read_fields_gets_the_value_itself(function):
    serde = serde_for(Bid)
    assert partial_decoder(serde, fields_read(function)) is serde.decode


def callers_bid():
    return sys._getframe(1).f_locals["bid"]


def test_a_library_that_looks_into_a_steps_frame_finds_all_fields():
    app, found, sent = fl.App("app"), [], Bid("ann", 1, START_MS, "hello")
    bids = app.topic("bids", value=Bid)

    @app.stream(bids)
    def look(bid: Bid) -> None:
        found.append(callers_bid())

    with app.test() as t:
        t.send(bids, sent)
    assert isinstance(found[0], StandIn)
    assert (found[0].note, found[0].loud_note, repr(found[0])) == ("hello", "HELLO", repr(sent))


def bidding() -> fl.App:
    app = fl.App("app", on_error=fl.dlq())
    bids, asks = (app.topic(name, value=Bid, ts="at") for name in ("bids", "asks"))
    good = bids.filter(lambda bid: 10 // bid.price)
    good.to(app.topic("good", value=Bid))

    @app.table(good, by=lambda bid: bid.bidder, window=fl.session("1s"), late="late")
    def sums(total: int, bid: Bid) -> int:
        bid.tags.append("seen")
        return total + 10 // (bid.price - 1)

    @sums.merge
    def merged(earlier: int, later: int) -> int:
        return earlier + later

    @app.join(asks, app.topic("offers", value=Bid, ts="at"), within="2s", to="gaps")
    def gaps(ask: Bid, offer: Bid) -> int:
        ask.tags.append("seen")
        return len(ask.tags) + 10 // (ask.price - offer.price)

    sums.to("totals")
    return app


def written_by(app: fl.App, seed: int) -> list:
    random, encode = Random(seed), serde_for(Bid).encode
    with app.test() as t:
        for step in range(90):
            at = START_MS + 200 * step + random.choices([0, -9_000, 10**12], [12, 3, 1])[0]
            value = encode(Bid(random.choice("ab"), random.randrange(6), at, "note"))
            value = random.choices([value, None, value.replace(b':"note"', b":5")], [9, 1, 1])[0]
            t.send_raw(random.choice(["bids", "bids", "asks", "offers"]), value, key=b"k")
        topics = [t.read_raw(name) for name in ("good", "late", "totals", "gaps")]
        letters = [(one.step, one.error, one.record.value, one.input) for one in t.dead_letters()]
    return [letters, *([(one.key, one.value) for one in records] for records in topics)]


@pytest.mark.parametrize("seed", range(2))
def test_an_app_writes_the_same_for_bad_late_early_and_deleted_records(seed, monkeypatch):
    app = bidding()
    native = written_by(app, seed)
    assert all(native)
    if seed:  # as for --processes in a notebook
        assert written_by(unpack_app(pack_app(app)), seed) == native
    monkeypatch.setattr(dataclass_json, "codec", None)
    assert written_by(bidding(), seed) == native
