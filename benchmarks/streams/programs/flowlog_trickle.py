"""An app with each kind of state, and its input of 200 events a second. Run it with BOOTSTRAP FOLDER."""

from __future__ import annotations

import logging
import random
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import flowlog as fl

NAME: Final = "trickle"
PARTITIONS: Final = 6
RATE: Final = 200
TICK_S: Final = 0.05
USERS: Final = 10_000
CLICKS, BUYS = f"{NAME}-clicks", f"{NAME}-buys"


@dataclass
class Event:
    page: int
    at: int


def build() -> fl.App:
    """A window behind a repartition, a session, a stream join, a state with a ttl, and a table."""
    app = fl.App(NAME, partitions=PARTITIONS)
    clicks = app.topic(CLICKS, value=Event, ts="at")
    buys = app.topic(BUYS, value=Event, ts="at")
    pages = clicks.by(lambda click: str(click.page), name="pages")
    pages.count(name="views", window=fl.tumbling("1m", grace="5s"), emit="close").to(
        f"{NAME}-views"
    )
    clicks.count(name="visits", window=fl.session("30s", grace="5s"), emit="close").to(
        f"{NAME}-visits"
    )

    @app.join(clicks, buys, within="30s", grace="5s", to=f"{NAME}-bought")
    def bought(click: Event, buy: Event) -> int:
        return buy.at - click.at

    @app.table(clicks, ttl="2m")
    def recent(count: int, click: Event) -> int:
        return count + 1

    clicks.count(name="totals")
    return app


class Events:
    """Writes the input. With a `speed` above 1, event time passes that much faster."""

    def __init__(self, bootstrap: str, speed: int = 1) -> None:
        import confluent_kafka as ck  # The worker does not need it.

        settings = {"bootstrap.servers": bootstrap, "partitioner": "murmur2_random", "log_level": 0}
        self._producer = ck.Producer({**settings, "linger.ms": 100})
        self._random, self._speed = random.Random(1), speed
        self._began_s = time.time()
        self._first_s = self._began_s - (0 if speed == 1 else 3600)
        self.count = 0

    def write_for(self, duration_s: float) -> None:
        """Keep the rate from the first call on. One event in ten is a purchase."""
        end_s = time.time() + duration_s
        while (now_s := time.time()) < end_s:
            passed_s = now_s - self._began_s
            at_ms = int((self._first_s + passed_s * self._speed) * 1000)
            while self.count < passed_s * RATE:
                value = b'{"page":%d,"at":%d}' % (self._random.randrange(1000), at_ms)
                key = b"user%d" % self._random.randrange(USERS)
                with suppress(BufferError):  # The broker is gone, which the caller notices.
                    self._producer.produce(CLICKS if self.count % 10 else BUYS, value, key)
                self.count += 1
            self._producer.poll(0)
            time.sleep(TICK_S)

    def close(self) -> None:
        self._producer.flush(10)


def command(bootstrap: str, folder: str) -> list[str]:
    return [sys.executable, "-m", "benchmarks.streams.programs.flowlog_trickle", bootstrap, folder]


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    build().run(sys.argv[1], state_dir=sys.argv[2])
