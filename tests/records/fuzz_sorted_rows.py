"""Makes the same random calls on the native `SortedRows` and on Python's. `fuzz.py` runs it."""

from itertools import count
from random import Random

from flowlog.streams.progress.sorted_rows import SortedRows


def fuzz_sorted_rows(codec, *, seed: int, rounds: int) -> None:
    random, offsets = Random(seed), count()
    native, plain = codec.SortedRows(), SortedRows()
    for _ in range(rounds):
        for _ in range(random.randrange(12)):
            row = (
                random.randrange(-1, 20),
                next(offsets),
                random.choice([-1, 0, 1, 63, 64]),
                object(),
            )
            native.add(*row)
            plain.add(*row)
        if random.random() < 0.8:
            native.merge()
            plain.merge()
        place = (random.randrange(-2, 21), next(offsets) - 9)[: random.randint(1, 2)]
        assert native.count_before(*place) == plain.count_before(*place)
        limit = random.randrange(14)
        assert native.take(limit) == plain.take(limit)
        assert list(native) == list(plain)
        if plain:
            assert (native[-1], native.lowest_offset()) == (plain[-1], plain.lowest_offset())
