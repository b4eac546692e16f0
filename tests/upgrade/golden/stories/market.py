"""Records that wait in sorters, joins, windows, views and repartition topics: `stored/market.py`."""

from datetime import UTC, datetime
from itertools import chain

import msgspec

from tests.upgrade.golden.story import START_MS, ManySteps
from tests.upgrade.releases import FIFTH, SIXTH

INPUTS = "trades", "offers", "products", "wishes"
KEYS = "abcd"


class Market(ManySteps):
    """Its views are partitioned up to 0.4.0, and gathered from 0.5.0 on."""

    name, oldest = "market", FIFTH
    prefix, partitions = "out-", 2

    def __init__(self, site):
        super().__init__(site, MARKET_MORE_VIEWS="1" * site.archive.is_since(SIXTH))

    def begin(self):
        self.client.create([*INPUTS, *self.outputs], 2)
        with self.worker() as running:
            self.trade(1, 0, 3, 20)
            self.wait_until_read(running, INPUTS)
            running.stop()

    def interrupt(self):
        """Each repartition topic is left with unread records."""
        levels, held = self.run_program(), set()
        topics = [*INPUTS, *chain(*levels)]
        with self.worker(held=held) as running:
            self.trade(2, 70, 66, 90)  # The first records get their results, and these ones wait.
            self.wait_until_read(running, INPUTS)
            for turn, level in enumerate(reversed(levels), 3):
                held.update(level)
                self.hold(*held)
                self.trade(turn, 89 + turn, 79 + turn)
                # These records must pass the earlier topics before those are held too.
                running.wait_until(lambda: self.unread_topics(topics), held)
            running.stop()
        assert self.unread_topics(topics) >= held

    def prepare(self):
        self.trade(11, 68, 97)  # They go between the records that wait, and match some of them.

    def resume(self, running):
        self.wait_until_read(running, INPUTS)
        self.trade(12, 1_000)
        self.check(running)

    def trade(self, turn, *seconds):
        """Trades and offers of each key at these times, and changes of most rows of the tables."""
        rows = []
        for second in seconds:
            time = datetime.fromtimestamp(START_MS // 1000 + second, UTC)
            for number, key in enumerate(KEYS):
                price = (7 * second + number) % 23
                trade = {"id": 10 * second + number, "shop": "xyzx"[number], "price": price}
                topics = INPUTS[: 1 if key == "b" else 2]
                rows += [(topic, key, trade | {"time": time}) for topic in topics]
        for number in range(9):
            product = {"category": f"c{(number + turn) % 4}", "price": 10 * number + turn}
            wish = {"category": f"c{(number * turn) % 3}", "price": 40 + 20 * ((number + turn) % 3)}
            for topic, row in ("products", product), ("wishes", wish):
                if (number + turn) % 5:
                    rows.append((topic, f"k{number}", row if (number + turn) % 7 else None))
        self.send((topic, key, x and msgspec.json.encode(x).decode()) for topic, key, x in rows)
