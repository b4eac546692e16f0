"""Async steps behind an aggregate, with their state, timers, calls and ids: `stored/payments.py`."""

import json
import signal
from collections import defaultdict
from itertools import product

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import SEVENTH, WAIT_S

COMMANDS = "payments-orders-commands"
STEPS = "charge", "mail", "ship"
TIMER_LINES = ["1 event timer", "1 wall timer"]


class Payments(Story):
    """0.5.0 makes the calls in the aggregate's task, and they move behind outboxes.

    Ada has a dead letter and calls that wait for the service. Bob has timers. The worker is killed in a call
    for Cy, which no commit knows of. A repeated call must have the id of the first.
    """

    name, oldest, outputs = "payments", SEVENTH, ("shipped",)
    keeps_state = False

    def begin(self):
        self.client.create(self.outputs, 2)
        for name in "calls", "fault", "away":
            (self.folder / name).touch()
        with self.worker() as running:
            self.buy("ada", "tea", "bad")
            self.buy("bob", "lease")
            self.check(running)
            running.stop()

    def interrupt(self):
        with self.worker() as running:
            self.buy("ada", "slow-1", "jam")
            running.wait_until(self.waiting_steps, set(STEPS))
            running.stop()
        self.buy("cy", "rye", "last")

    def crash(self):
        (self.folder / "crash").write_text("mail")
        with self.start_worker() as running:
            assert running.process.wait(WAIT_S) == -signal.SIGKILL, running.log
        (self.folder / "crash").unlink()

    def resume(self, running):
        """The service is still away when the tree takes over."""
        running.wait_until(lambda: self.rows(running, "charged").get("ada"), ["1 tea", "2 bad"])
        self.buy("ada", "slow-2", "figs")
        (self.folder / "away").unlink()
        self.check(running)

        def timers_after_time_passes():
            self.buy("bob")  # The filter drops its only event.
            return sorted(running.rows("charged")["bob"][1:])

        (self.folder / "due").touch()
        running.wait_until(timers_after_time_passes, TIMER_LINES)
        (self.folder / "fault").unlink()
        self.flowlog("dlq", "replay", "payments", "--yes")
        self.check(running)

    def check_stopped(self):
        """Each step was called for each item with one id, which no other call has."""
        super().check_stopped()
        ids = {call: set(found) for call, found in self.ids().items()}
        assert ids.keys() == {*product(STEPS, self.expected_outputs())}
        assert {call: found for call, found in ids.items() if len(found) > 1} == {}
        assert len(set().union(*ids.values())) == len(ids)
        assert [len(self.ids()[step, "tea"]) for step in STEPS] == [1, 1, 1]

    def buy(self, key, *items):
        self.send([(COMMANDS, key, json.dumps({"type": "Buy", "items": items}))])

    def items(self):
        """By key."""
        items = defaultdict(list)
        for one in self.sent():
            items[one.key] += json.loads(one.value)["items"]
        return items

    def ids(self):
        """By step and item, the `ctx.id` of each call."""
        ids = defaultdict(list)
        for step, item, id_ in map(str.split, (self.folder / "calls").read_text().splitlines()):
            ids[step, item].append(id_)
        return dict(ids)

    def waiting_steps(self):
        """The steps whose waiting records a commit of a release has stored."""
        commits = (commit.get("ca", {}) for _, commit in self.client.commits("payments"))
        return {step for calls in commits for step, fields in calls.items() if fields[4]}

    def rows(self, running, table):
        """Without the lines of timers, and with the replayed item in its first place."""
        rows = running.rows(table)
        if isinstance(rows, str):
            return {"error": rows}
        if table == "mailed" and "bad" in rows.get("ada", ()):
            rows["ada"].remove("bad")
            rows["ada"].insert(1, "bad")
        return {key: [x for x in lines if x not in TIMER_LINES] for key, lines in rows.items()}

    def expected_tables(self):
        failing = ["bad"] * (self.folder / "fault").exists()
        items = self.items()
        return {
            "charged": {x: [f"{n} {item}" for n, item in enumerate(items[x], 1)] for x in items},
            "mailed": {x: [item for item in items[x] if item not in failing] for x in items},
        }

    def expected_outputs(self):
        return sorted(item for items in self.items().values() for item in items)

    def found_outputs(self, records):
        return sorted(record.key().decode() for record in records["shipped"])
