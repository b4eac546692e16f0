"""Events, remembered and undecided commands, and values that plain JSON cannot hold: `stored/bank.py`."""

import asyncio
import json
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise

import flowlog as fl
from tests.upgrade.golden.story import Story, texts
from tests.upgrade.releases import SEVENTH, THIRD, TREE, WAIT_S
from tests.waiting import wait_until


def described(number):
    """What `stored/bank.py` says of each kind of value that it makes from a number."""
    return {
        "patch": f"{{'age': {number}, 'address': {{'street': 'Main'}}}} in Oslo",
        "habits": f"deque([{number}], maxlen=3) Counter({{'tea': {number}}})"
        f" defaultdict(<class 'list'>, {{'monday': [{number}]}})"
        f" float32[[{number}.0], [0.5]] Limit({number})",
        "scores": f"int8[[{number}, -1]]",
        "limit": f"Limit({number})",
    }


# An event keeps neither which fields were set, nor a `maxlen`.
PROFILE_EVENTS = [
    "{'name': 'nobody', 'age': 1, 'address': {'street': 'Main', 'city': 'Oslo'}} in Oslo",
    described(1)["habits"].replace(", maxlen=3", ""),
]


class Bank(Story):
    """From 0.5.0 on, it leaves 1 in states and events, 2 in dead letters, and 3 in repartition topics."""

    name, oldest, outputs = "bank", THIRD, ("seen",)

    def __init__(self, site):
        super().__init__(site)
        self.has_profiles = self.archive.is_since(SEVENTH)
        self.env = {"BANK_PROFILES": "1" * self.has_profiles}
        self.functions = self.load()

    def begin(self):
        self.client.create(["numbers", "seen"], 2)
        with self.worker() as running:
            found = self.call("execute", "a=100", "b=-500", "c=-30")
            assert found == [[1, None, 2], [100, -30], 70]
            running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "fees": 2})
            if self.has_profiles:
                self.send([("numbers", "ada", "1")])
                self.wait_for_outputs(running, self.calls_for(1))
                events = self.call("profile_events", "1")
                assert self.archive.first != SEVENTH or events == PROFILE_EVENTS
                (self.folder / "events.json").write_text(json.dumps(events))
                (self.folder / "fault").write_text("keep")
                self.send([("numbers", "ada", "2")])
                running.wait_until(lambda: len(self.client.read("bank-dlq")), 4)
            running.stop()

    def interrupt(self):
        if self.has_profiles:
            with self.worker() as running:
                (self.folder / "fault").write_text("receive")
                self.send([("numbers", "ada", "3")])
                assert running.process.wait(WAIT_S) != 0
                assert "receive is faulty" in running.log
            (self.folder / "fault").unlink()
        commands = (json.dumps({"type": "Change", "amount": amount}) for amount in (7, -9, -2))
        self.send(("bank-accounts-commands", "bob", command) for command in commands)

    def resume(self, running):
        running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "bob": 9, "fees": 4})
        if self.has_profiles:
            self.wait_for_outputs(running, self.calls_for(1, 3))
            self.flowlog("dlq", "replay", "bank", "--yes")
            released = json.loads((self.folder / "events.json").read_text())
            assert self.call("profile_events") == released
        self.check_commands(running)
        self.check(running)

    def check_commands(self, running):
        """The last two were decided by the release."""
        found = self.call("execute", "d=1000", "a=100", "b=-500")
        assert found == [[3, 1, None], [100, -30, 1000], 1070]
        running.wait_until(lambda: running.rows("turnover"), {"ada": 1130, "bob": 9, "fees": 5})

    def call(self, function, *arguments):
        """A function of the program, with the client of the site's release."""
        if self.site.release != TREE:
            return self.run_program(function, self.site.bootstrap, *arguments)

        def result():
            with suppress(fl.NotHereError):  # On a busy machine, a query's five seconds may pass.
                return asyncio.run(self.functions[function](self.site.bootstrap, *arguments))

        return wait_until(result, "answered")

    def calls_for(self, *numbers):
        values = {kind: [described(number)[kind] for number in numbers] for kind in described(0)}
        return {kind: list(pairwise(["None", *some])) for kind, some in values.items()}

    def expected_outputs(self):
        return self.calls_for(1, 3, 2) if self.has_profiles else {}

    def found_outputs(self, records):
        """By kind, the state and the value of each call."""
        calls = defaultdict(list)
        for kind, value in texts(records["seen"]):
            calls[kind].append(tuple(json.loads(value)))
        return calls
