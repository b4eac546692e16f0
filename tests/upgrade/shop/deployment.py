"""The shop's workers and commands as processes, which log in as the user `shop`."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.login_node import LOGIN
from tests.process import Process
from tests.upgrade import releases
from tests.upgrade.shop.orders import OrderTraffic, batch_answer
from tests.waiting import Deadline

PROGRAM = str(Path(__file__).with_name("program.py"))
AS_SHOP = [f"-X{name}={value}" for name, value in LOGIN.items()]
WAIT_S = 240


@dataclass
class StartedCommand:
    process: subprocess.Popen
    output: Path
    errors: Path

    @property
    def log(self):
        return self.errors.read_text()


class ShopDeployment:
    """New processes get the present `version` and `features`. `stack` ends them all."""

    def __init__(self, broker, database, folder, stack):
        self.broker, self.database, self._folder, self._stack = broker, database, folder, stack
        self.version, self.features = 1, set()
        self.traffic, self.erased = OrderTraffic(broker.bootstrap), set()
        self.admin = admin_of(Cluster(ClientSettings(broker.bootstrap, timeout_s=60)))
        self.workers = {}

    @property
    def _variables(self):
        return {
            "SHOP_VERSION": str(self.version),
            "SHOP_FEATURES": " ".join(self.features),
            "SHOP_DATABASE": self.database.url,
            "SHOP_CRASHES": str(self._folder),
        }

    def start_worker(self, number):
        place = self.broker.login_address, self._folder / f"worker-{number}-v{self.version}"
        worker = releases.worker(releases.TREE, PROGRAM, *place, self._variables, *AS_SHOP)
        self.workers[number] = self._stack.enter_context(worker)

    def start_workers(self):
        for number in 0, 1:
            self.start_worker(number)

    def stop_workers(self):
        while self.workers:
            worker = self.workers.popitem()[1]
            # A worker that is still importing the app does not handle signals yet.
            worker.wait_until(lambda worker=worker: "worker started" in worker.log)
            worker.stop()

    def kill_worker(self, number):
        self.kill(self.workers.pop(number))

    def lose_disks(self):
        for state in self._folder.glob("worker-*/state"):
            shutil.rmtree(state)

    def kill(self, running):
        running.process.kill()
        assert running.process.wait() == -signal.SIGKILL, running.log

    def plant_crash(self, name):
        """See `crash_point` in the program."""
        (self._folder / name).touch()

    def restart_crashed_worker(self):
        def crashed():
            return [n for n, x in self.workers.items() if x.process.poll() == -signal.SIGKILL]

        self.wait_until(crashed, "a crash")
        self.start_worker(*crashed())

    def administer(self, *arguments):
        arguments = "-b", self.broker.bootstrap, *arguments
        return releases.flowlog(releases.TREE, *arguments, env=os.environ | self._variables)

    def start(self, *arguments):
        name = self._folder / f"{time.time_ns()}-{arguments[1]}"
        output, errors = name.with_suffix(".json"), name.with_suffix(".log")
        program = *releases.flowlog_words(releases.TREE), "-b", self.broker.login_address, *AS_SHOP
        with output.open("w") as stdout, errors.open("w") as stderr:
            process = Process(
                [*program, "-o", "json", *arguments],
                cwd=self._folder,
                env=os.environ | self._variables,
                stdout=stdout,
                stderr=stderr,
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return StartedCommand(process, output, errors)

    def finish(self, command, code=0):
        self.wait_until(lambda: command.process.poll() is not None, "the end", command)
        assert command.process.returncode == code, command.log

    def run(self, *arguments):
        self.finish(command := self.start(*arguments))
        return json.loads(command.output.read_text())

    def wait_for_text(self, running, text):
        self.wait_until(lambda: text in running.log, repr(text), running)

    def wait_until(self, reached, what, *commands, interval_s=0.02):
        """Fails as soon as a worker or one of the commands has ended."""
        deadline = Deadline(WAIT_S)
        watched = *self.workers.values(), *commands
        while True:
            ended = [one for one in watched if one.process.poll() is not None]
            if reached():
                return
            if ended or deadline.has_passed():
                logs = "\n".join(one.log[-2500:] for one in ended or watched)
                raise AssertionError(f"waited in vain for {what}\n{logs}")
            time.sleep(interval_s)

    def check(self):
        """Wait until the tables, PostgreSQL and the open letters equal the batch answer."""
        tables, letters = batch_answer(self.traffic.orders, self.features, self.erased)
        for name, rows in tables.items():
            self._wait_for_rows(self._table_rows, name, rows.items())
            if name not in ("shipped", "recent"):
                self._wait_for_rows(self._sql_rows, f"* from {name}", rows.items())
        ledger = [(str(order["id"]), order["quantity"]) for order in self.traffic.orders]
        self._wait_for_rows(self._sql_rows, "id, quantity from ledger", ledger)
        self._wait_for_rows(self._failed_orders, "shop", letters)

    def _wait_for_rows(self, read, name, rows):
        def is_equal():
            found = Counter(read(name))
            report.update(missing=list(wanted - found)[:5], extra=list(found - wanted)[:5])
            return found == wanted

        wanted, report = Counter(list(rows)), {"rows of": name}
        assert wanted, name
        self.wait_until(is_equal, report, interval_s=1)

    def _table_rows(self, name):
        try:
            entries = self.workers[0].get(f"tables/{name}?limit=10000")["entries"]
        except OSError as error:
            yield str(error)
            return
        for entry in entries:
            key, value = entry["key"], entry["value"]
            if name == "spent":
                value = value["cents" if "cents" in self.features else "euros"]
            elif name == "shipped":
                value = value["state"]
            yield (key, entry["start"]) if name == "recent" else key, value

    def _sql_rows(self, query):
        if self.database.sql(f"select to_regclass('{query.split()[-1]}')") != [""]:
            for line in self.database.sql(f"select {query}"):
                key, value = line.split("|")
                yield key, value and float(value)

    def _failed_orders(self, app):
        letters = AppLetters(self.admin, app, None).read()
        return [json.loads(one.value)["id"] for one in letters if not one.is_settled]
