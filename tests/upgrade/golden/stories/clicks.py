"""The logs of an app's definition, its versions and its matched topics: `stored/clicks.py`."""

from tests.upgrade.golden.story import START_MS, Story
from tests.upgrade.releases import SECOND


class Clicks(Story):
    """b95a1ce7 has the definition in its commits, and later releases have it in a log."""

    name, oldest, outputs = "clicks", SECOND, ("counted",)

    def __init__(self, site):
        super().__init__(site)
        self.env = {"CLICKS_WINDOW": "1d", "CLICKS_VERSION": "2"}

    def begin(self):
        self.client.create(self.outputs)
        self.interrupt()

    def interrupt(self):
        self.prepare()
        with self.worker() as running:
            self.check(running)
            running.stop()

    def prepare(self):
        topic = f"clicks-{len(self.sent()) + 1}"
        self.client.create([topic])
        self.send([(topic, "page", "1", START_MS)])

    def expected_outputs(self):
        return list(range(1, len(self.sent()) + 1))

    def found_outputs(self, records):
        return [int(record.value()) for record in records["counted"]]
