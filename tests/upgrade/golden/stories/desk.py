"""Open sessions, pending timers and both sides of joins: `stored/desk.py`."""

import json

from tests.upgrade.golden.story import START_MS, Story, last_values, pairs
from tests.upgrade.releases import SECOND

# A stream's records are (key, second), and the second is their value too.
BEFORE = {
    "clicks": [("a", 0), ("b", 1), ("a", 4), ("b", 30), ("a", 31)],
    "pings": [("a", 0), ("b", 15), ("c", 25)],
    "orders": [("1", 0), ("2", 3), ("3", 20), ("4", 21)],
    "payments": [("1", 2), ("5", 22)],
    "customers": {"c1": "Ada", "c2": "Bob"},
    "invoices": {"i1": "c1", "i2": "c1", "i3": "c2", "i4": "c3"},
}
WRITTEN_BEFORE = {
    "visits": ["[0,4]", "[1]"],
    "runs": ["[0,4]", "[1]"],
    "silent": ["a 0"],
    "paid": ["0 2", "3 None"],
    "named": {"i1": "Ada", "i2": "Ada", "i3": "Bob"},
}
AFTER = {
    "clicks": [("b", 35), ("a", 38), ("z", 100), ("z", 101)],
    "pings": [("b", 30), ("y", 40), ("z", 100)],  # The timer of b is replaced before it is due.
    "orders": [("5", 26), ("9", 100)],
    "payments": [("3", 25), ("9", 100)],
    "customers": {"c1": "Ann", "c2": None, "c3": "Cy"},
    "invoices": {"i2": "c3"},
}
WRITTEN_IN_ALL = {
    "visits": ["[0,4]", "[1]", "[30,35]", "[31,38]"],
    "runs": ["[0,4]", "[1]", "[30,38]", "[31,35]"],
    "silent": ["a 0", "b 30", "c 25", "y 40"],
    "paid": ["0 2", "100 100", "20 25", "21 None", "26 22", "3 None"],
    "named": {"i1": "Ann", "i2": "Cy", "i4": "Cy"},
}


class Desk(Story):
    name, oldest = "desk", SECOND
    outputs = tuple(f"out-{name}" for name in WRITTEN_BEFORE)

    def begin(self):
        streams = [f"desk-{name}" for name, rows in BEFORE.items() if isinstance(rows, list)]
        self.client.create([*streams, *self.outputs])
        self.client.create(["customers", "invoices"], 3)
        self.send(records_of(BEFORE))
        self.run_a_moment()

    def interrupt(self):
        if self.archive.last != self.archive.first:
            self.run_a_moment()

    def run_a_moment(self):
        with self.worker() as running:
            self.wait_for_outputs(running, WRITTEN_BEFORE)
            running.stop()

    def prepare(self):
        self.send(records_of(AFTER))

    def expected_outputs(self):
        return WRITTEN_IN_ALL

    def found_outputs(self, records):
        """Streams are compared whole, so a result that is written twice fails."""
        named = last_values(pairs(records["out-named"]))
        return {
            name: sorted(one.value().decode() for one in records[f"out-{name}"])
            for name in WRITTEN_IN_ALL.keys() - {"named"}
        } | {"named": {key.decode(): value.decode() for key, value in named.items()}}


def records_of(inputs):
    for topic, rows in inputs.items():
        if isinstance(rows, list):
            for key, second in rows:
                yield f"desk-{topic}", key, str(second), START_MS + second * 1000
        else:
            for key, value in rows.items():
                yield topic, key, json.dumps({"customer": value}) if topic == "invoices" else value
