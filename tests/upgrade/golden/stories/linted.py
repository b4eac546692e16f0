"""An app in a package, whose annotations 0.5.0 did not read, with a pickled state: `stored/linted`."""

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import SEVENTH


class Linted(Story):
    name, program, oldest = "linted", "linted/main.py", SEVENTH

    def __init__(self, site):
        super().__init__(site)
        self.env = {"PYTHONPATH": str(site.home / "code")}

    def begin(self):
        self.client.create(["orders", "untyped"])
        self.interrupt()

    def interrupt(self):
        with self.worker() as running:
            self.resume(running)
            running.stop()

    def resume(self, running):
        order = '{"customer": "ann", "cents": 5}'
        self.send((topic, "a", order) for topic in ("orders", "untyped"))
        self.check(running)

    def expected_tables(self):
        count = len(self.sent("orders"))
        return {
            "pickled": {"a": count},
            "keys": {"ann": count},
            "untyped-keys": {"ann": count},
            "cents": {"a": 5},
            "names": {"a": "ann"},
            "sums": {"a": 5 * count},
        }
