"""The shop on simulated workers, beside its model: traffic, deploys, commands and checks."""

import json
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass

from flowlog.errors import FlowlogError
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.resources.letters import open_letters
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Query
from flowlog.streams.runtime.restoring.standbys import POLL_INTERVAL_S
from flowlog.streams.transports.memory.backup import MemoryBackup
from flowlog.streams.transports.memory.group import SESSION_TIMEOUT_S
from flowlog.streams.transports.memory.machine import Killed
from flowlog.testing.workers import WorkerSimulation
from tests.streams.life import indexes, records
from tests.streams.life.advice import follow
from tests.streams.life.copies import check_copies
from tests.streams.life.histories import HistoryCheck
from tests.streams.life.model import BrokenRuleError, Seen, ShopModel
from tests.streams.life.outside import Outside
from tests.streams.life.program import DERIVED, FOLDS, SINKS, Program
from tests.streams.life.views import VIEWS, row_of

QUIET_S = 0.75
PATIENCE_S = 12.0
"""How long an app that has seemed to be at rest gets to correct a difference."""


@dataclass
class Snapshot:
    """The backups of one moment."""

    broker: MemoryBackup
    dumps: dict
    model: ShopModel


class Life:
    """`program` is the code that the user is about to run, and `model.program` the deployed code."""

    def __init__(self, program, seed):
        self.outside = Outside(lambda: self.simulation.use_outside())
        self.program, self.model, self._apps = program, ShopModel(program), {}
        self.simulation = WorkerSimulation(self.load(), seed, runs_connectors=True)
        self.random, self.cluster = self.simulation.random, self.simulation.cluster
        self.simulation.exits, self.cluster.trims, self.cluster.id = [], True, "first"
        self.story, self.snapshots, self.followed = [], [], []
        self.is_running = False
        self._histories = HistoryCheck(self.simulation)
        self.plan = None
        """The plan before the last deploy."""
        self.doubled = []
        """The sinks whose targets have results from before a reset."""
        self.built = FOLDS, False
        """The tables of the last rebuild, and whether they may lack expired records."""
        self.tell(f"the app: {program.changes_from(Program(frozenset()))}")
        for user in records.USERS:
            self.register(user)

    def tell(self, line):
        self.story.append(line)
        self.simulation.note(f"# {line}")

    def chance(self, probability):
        return self.random.random() < probability

    def load(self, program=None):
        program = program or self.program
        if (text := program.text()) not in self._apps:
            self._apps[text] = program.load(self.outside)
        return self._apps[text]

    def versions(self):
        return VersionLog(self.simulation.admin, "shop").refresh()

    def survey(self):
        """What `flowlog app plan` says about the program."""
        admin = self.simulation.admin
        return survey_change(admin, as_placed(admin, self.load().topology()))

    # Traffic

    def register(self, user):
        if "names" in self.program.parts:
            self._write("names", user, user.title(), 0)

    def sell(self, count, *, within_s=0.0):
        for _ in range(count):
            self.simulation.plan(self.random.uniform(0, within_s), self._sell_one)

    def _sell_one(self):
        number = max(self.model.numbers, default=0) + 1
        user = records.user_of(number)
        self.model.send(number)
        if "source" in self.program.parts:
            self.outside.origin.numbers.append(number)
        else:
            self._write("orders", user, json.dumps({"number": number}), number)
        if "accounts" in self.program.parts:
            command = json.dumps({"type": "Pay", "number": number})
            self._write("shop-accounts-commands", user, command, number)

    def _write(self, topic, key, value, number):
        row = key.encode(), value.encode(), records.time_of(number), None, None
        self.simulation.write(topic, row)

    # Workers and commands

    def edit(self, program):
        self.tell(f"edit: {program.changes_from(self.program)}")
        self.program = program

    def stop(self):
        """Stop the workers, and wait until their groups have dropped those that were killed."""
        if self.is_running:
            self.simulation.deploy(self.load(self.model.program))
            self.simulation.run_for(SESSION_TIMEOUT_S + 0.1)
        self.simulation.exits.clear()
        self.is_running = False

    def deploy(self, *, is_rolling=False):
        self.tell("deploy worker by worker" if is_rolling else "start the workers")
        if not is_rolling:
            self.stop()
        self.plan = self.survey()
        if self.plan.can_start:
            self.model.deploy(self.program, is_rolling=is_rolling)
        self.simulation.deploy(self.load(), is_rolling=is_rolling)
        self.simulation.start_workers(self.random.choice((1, 1, 1, 2)))
        self.is_running = True

    def run_with_standbys(self):
        """Start several workers that keep standbys, and wait until they have them."""
        self.simulation._keeps_standbys = True
        self.deploy()
        self.simulation.start_workers(self.random.choice((2, 2, 3)))
        self.settle()
        self.simulation.run_for(POLL_INTERVAL_S + 1)
        self.check()

    def finish(self, command, *, steps=12, after_kill=lambda: None):
        """Run a command to its end. It may first be killed after one of so many changes."""
        simulation = self.simulation
        if self.chance(0.3):
            step = self.random.randint(1, steps)
            with suppress(Killed):
                return simulation.finish(simulation.command(command, dies_after=step))
            self.tell(f"the command is killed after change {step}, and run again")
            after_kill()
        return simulation.finish(simulation.command(command))

    def settle(self, quiet_s=QUIET_S):
        """Run until the app is at rest. If a worker exits, follow its advice."""
        while True:
            indexes.check_stores(self.simulation)
            if not self.is_running:
                self.deploy()
            try:
                self.simulation.settle(quiet_s)
            except FlowlogError as error:
                self._check_plan(error)
                self.stop()
                follow(self, error)
            else:
                return self._check_plan(None)

    # Checks

    def _check_plan(self, error):
        """Workers refuse what the plan refuses, in its words. The plan does not open sinks' targets."""
        refusals = [(one.code, one.hint, one.command) for one in self.plan.findings if one.code]
        if error is None or error.code == "CONNECTOR_FAILED":
            if not self.plan.can_start:
                raise BrokenRuleError(4, "a worker starts against the plan", refusals)
        elif (error.code, error.hint, error.try_command) not in refusals:
            raise BrokenRuleError(4, f"the plan does not foresee {error.code}", error) from error

    def check(self):
        """Compare the app at rest with the model, and back everything up."""
        self.settle()
        try:
            deepcopy(self.model).check(self.look())
            check_copies(self.simulation)
        except BrokenRuleError, FlowlogError:
            self.settle(PATIENCE_S)
        self.model.check(self.look())
        check_copies(self.simulation)
        indexes.check_queries(self.simulation.tables, self.load(self.model.program).topology())
        if "accounts" in self.model.program.parts:
            self._histories.check(dict(self._query("accounts")))
        self.outside.calls.clear()
        self.followed.clear()
        dumps = {sink: target.dump() for sink, target in self.outside.targets.items()}
        self.snapshots.append(Snapshot(MemoryBackup(self.cluster), dumps, deepcopy(self.model)))

    def letters(self):
        """The open ones, each with its step and its record's number."""
        letters = open_letters(self.simulation.admin, "shop", None)
        for one in letters:
            if not one.error.startswith("ValueError: number "):
                raise BrokenRuleError(1, "a sound record fails", f"{one.step}: {one.error}")
        return [(one, (one.step, int(one.error.split()[2]))) for one in letters]

    def look(self):
        program, rows = self.model.program, {}
        for table in program.having((*FOLDS, *DERIVED)):
            rows[table] = [(key, sorted(*row.values())) for key, row in self._query(table)]
        for view in program.having(VIEWS):
            rows[view] = [row_of(view, *one) for one in self._query(view)]
        if "accounts" in program.parts:
            accounts = [(key, row["state"]) for key, row in self._query("accounts")]
            rows["accounts"] = [(key, row["paid"]) for key, row in accounts]
            rows["forward"] = [(key, row["received"]) for key, row in accounts]
        for sink in program.having(SINKS):
            rows[sink] = [(key, _marks(value)) for key, value in self.outside.targets[sink].rows]
        letters = [place for _, place in self.letters()]
        return Seen(rows, letters, self.outside.calls, self.cluster.clock.now_ms())

    def _query(self, table):
        for row in self.simulation.tables.scan(Query(table), ReadOptions()):
            key = row.key.decode(errors="replace")
            yield key if row.start_ms < 0 else (key, row.start_ms), json.loads(row.value)


def _marks(value):
    if value is None or isinstance(value, records.Received):
        return []
    if isinstance(value, records.Order | records.Paid):
        return [records.mark(value.number, 0)]
    return sorted(records.marks_of(value))
