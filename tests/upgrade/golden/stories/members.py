"""Values that 0.5.0 changed on their way into a store, and which keep their meaning: `stored/members.py`."""

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import SEVENTH


class Members(Story):
    """0.5.0 drops the seconds of a time, counts all fields as set, and ignores the serde of a field."""

    name, oldest = "members", SEVENTH

    def begin(self):
        self.client.create(["ages"])
        self.run_with(1, 2, 3)

    def interrupt(self):
        self.run_with(4)

    def run_with(self, *ages):
        self.send(("ages", "ada", str(age)) for age in ages)
        with self.worker() as running:
            self.check(running)
            running.stop()

    def prepare(self):
        self.env["MEMBERS_BOUNDED"] = "1"
        self.send([("ages", "ada", "5")])

    def check_stopped(self):
        first, *_, last = filter(has_card, self.client.read("members-wallets-changelog"))
        assert (b"card 1" in first.value()) == (self.archive.first == SEVENTH)
        assert b"card 1" not in last.value()

    def expected_tables(self):
        ages = [int(one.value) for one in self.sent()]
        writers = [self.archive.first] * 3 + [self.archive.last]
        changed = ages[: writers.count(SEVENTH)]
        rows = {
            "recent": ages[-3:] if self.env else ages,
            "seconds": [0 if age in changed else age for age in ages],
            "set_fields": ["age plan" if age in changed else "age" for age in ages],
            "wallets": {"card": " ".join(["card", *map(str, ages)])},
        }
        return {name.replace("_", "-"): {"ada": row} for name, row in rows.items()}


def has_card(record):
    return record.key() == b"ada"
