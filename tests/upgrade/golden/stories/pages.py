"""The open transaction of a killed worker, and windows that it has emitted in part: `stored/pages.py`."""

import signal
from collections import Counter

from tests.upgrade.golden.story import START_MS, Story, pairs
from tests.upgrade.releases import FIFTH, SECOND, WAIT_S

PAGES = "abcdefgh"


class Pages(Story):
    name, oldest, outputs = "pages", SECOND, ("closed-minutes",)
    keeps_state = False

    def begin(self):
        self.client.create(["hits", *self.outputs], 2)
        with self.worker() as running:
            for _ in range(2):
                self.resume(running)
            running.stop()

    def interrupt(self):
        if self.archive.is_since(FIFTH):
            with self.worker(PAGES_FAULT="due") as running:
                self.hit()
                running.wait_until(lambda: any("du" in x for _, x in self.client.commits("pages")))
        self.hit()

    def crash(self):
        """The worker is still a member of its group when the broker is killed."""
        with self.start_worker(PAGES_FAULT="commit", FLOWLOG_TRANSPORT="librdkafka") as running:
            assert running.process.wait(WAIT_S) == -signal.SIGKILL, running.log
        topics = "pages-page-repartition", *self.outputs
        written = self.client.read(*topics, **{"isolation.level": "read_uncommitted"})
        assert len(written) > len(self.client.read(*topics))

    def resume(self, running):
        self.hit()
        self.check(running)

    def hit(self):
        """Each page once in each partition, over two minutes later. That closes the last windows."""
        time_ms = START_MS + 130_000 * self.rounds()
        self.send(("hits", "user", page, time_ms, number) for number in (0, 1) for page in PAGES)

    def rounds(self):
        return len(self.sent()) // (2 * len(PAGES))

    def expected_tables(self):
        return {"totals": Counter(one.value for one in self.sent())}

    def expected_outputs(self):
        """How often each window of each page is written, and with which count."""
        return [(1, b"2")] * len(PAGES) * (self.rounds() - 1)

    def found_outputs(self, records):
        counts = Counter(pairs(records["closed-minutes"]))
        return [(count, value) for (_, value), count in counts.items()]
