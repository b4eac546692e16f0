"""What all stories share. A *story* is what a release does with one app, and how the tree goes on."""

import json
import os
import runpy
import threading
from collections import Counter
from contextlib import closing, contextmanager
from functools import cache
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.upgrade import releases
from tests.upgrade.golden.archive import PROGRAMS
from tests.upgrade.golden.client import Input, Reader
from tests.upgrade.releases import FIRST, LAST, WAIT_S, differences

START_MS = 1_780_000_020_000
"""The event time at which most inputs begin. It is a whole minute."""
IN_MEMORY = threading.Lock()
"""Held during `app.test()`, which is not made for several threads."""


class Story:
    """One app of a `Site`. Its workers and commands run in its own folder.

    An archive is made by `begin`, `interrupt` and `crash`, and a test calls `go_on`. All input goes through
    `send`, which lists it in that folder, so the right results are a function of `sent`.

    oldest, newest: the releases whose archives have it.
    outputs: the topics that `found_outputs` gets.
    keeps_state: its last worker was stopped, so its state folder lacks nothing, and is used on any date.
        A store that is behind its changelog is restored once it is half a day old.
    """

    name = program = ""
    oldest, newest = FIRST, LAST
    outputs = ()
    keeps_state = True

    def __init__(self, site):
        self.site, self.archive = site, site.archive
        self.folder = site.home / self.name
        self.folder.mkdir(exist_ok=True)
        self.path = site.home / "code" / (self.program or f"{self.name}.py")
        self.env = {}
        """The variables of the program."""
        self.restored = None
        """After `go_on`, how many records of changelogs its worker has read at its start."""
        self._reader = None

    # The parts of a story

    def begin(self):
        """With the archive's first release: make the app, and let it finish some work."""

    def interrupt(self):
        """With its last release: leave work unfinished. The backup is made after this."""

    def crash(self):
        """Kill a worker, just before the broker is killed. No input may be sent here."""

    def prepare(self):
        """Before the tree's worker starts."""

    def resume(self, running):
        """While it runs: send more input, and `check` the results."""
        self.check(running)

    def expected_tables(self):
        """By name, the rows that the worker must serve."""
        return {}

    def expected_outputs(self):
        return {}

    def found_outputs(self, records):
        """What to compare with `expected_outputs`, from the records of each output, and from targets."""
        return {}

    # The test

    def go_on(self):
        """Go on with the site's release, and check that no result is lost or doubled."""
        self.prepare()
        with self.worker() as running:
            self.resume(running)
            self.restored = running.get("activity")["restored"]
            running.stop()
        self.check_stopped()

    def check(self, running):
        """Wait for the right outputs and tables."""
        self.wait_for_outputs(running, self.expected_outputs())
        for name, rows in self.expected_tables().items():
            running.wait_until(lambda name=name: {name: self.rows(running, name)}, {name: rows})

    def rows(self, running, table):
        return running.rows(table)

    def wait_for_outputs(self, running, wanted):
        running.wait_until(lambda: self.found_outputs(self.records()), wanted)

    def check_stopped(self):
        """The outputs are still right when they are read to their ends."""
        with closing(Reader(self.client, self.client.partitions(self.outputs))) as reader:
            found, wanted = self.found_outputs(reader.to_the_end()), self.expected_outputs()
        assert found == wanted, differences(found, wanted)

    # Input and output

    @property
    def client(self):
        return self.site.client

    def send(self, records):
        records = [Input(*record) for record in records]
        with (self.folder / "sent.jsonl").open("a") as file:
            file.writelines(f"{json.dumps(record)}\n" for record in records)
        self.client.send(records)

    def sent(self, *topics):
        """All input so far, or that of some topics."""
        path = self.folder / "sent.jsonl"
        lines = path.read_text().splitlines() if path.exists() else []
        records = (Input(*json.loads(line)) for line in lines)
        return [record for record in records if not topics or record.topic in topics]

    def records(self):
        """By output, the records so far. Only while a worker runs."""
        if self._reader is None:
            self._reader = Reader(self.client, self.client.partitions(self.outputs))
        return self._reader.so_far()

    def unread_topics(self, names):
        return {record.topic() for record in self.client.unread(self.name, names)}

    def wait_until_read(self, running, names):
        running.wait_until(lambda: self.unread_topics(names), set())

    # Processes

    def start_worker(self, **env):
        """A context manager for a worker, which is killed at the end of the block unless it has ended."""
        site = self.site
        place = self.path, site.bootstrap, self.folder
        env = site.env | self.env | env
        return releases.worker(site.release, *place, env, *site.login_options)

    @contextmanager
    def worker(self, held=None, **env):
        """The same, once the worker is ready. Before that, it might pass a query to an old address.

        With `held`, a worker of a release starts with these names in its file, and obeys `hold`.
        """
        if held is not None:
            self.hold(*held)
            env |= {"HOLDS": "1", "PYTHONPATH": str(self.path.parent)}
        with self.start_worker(**env) as running:
            running.wait_until(lambda: is_ready(running))
            try:
                yield running
            finally:
                if self._reader is not None:
                    self._reader.close()
                    self._reader = None

    def hold(self, *names):
        """Replace the names in the file of `stored/holding.py`."""
        (self.folder / "held.new").write_text(" ".join(names))
        (self.folder / "held.new").replace(self.folder / "held")

    def _command_options(self):
        return {"cwd": self.folder, "env": os.environ | self.site.env | self.env}

    def flowlog(self, *arguments):
        line = *arguments, "-b", self.site.bootstrap, *self.site.login_options
        return releases.flowlog(self.site.release, *line, **self._command_options())

    def started(self, *arguments):
        line = *arguments, "--yes", "-b", self.site.bootstrap, *self.site.login_options
        log_path = self.folder / "logs" / f"{arguments[1]}.log"
        options = self._command_options() | {"log_path": log_path}
        return releases.started(self.site.release, *line, **options)

    def run_program(self, *arguments):
        """What the program prints as JSON with the site's release."""
        options = self._command_options()
        return json.loads(releases.python(self.site.release, self.path, *arguments, **options))

    @contextmanager
    def switched(self, live, action, *options):
        """Rebuild or roll back to the version in `env`. The block gets the worker that has taken over."""
        with self.started("app", action, self.path, *options) as command:
            command.wait_until(lambda: live.process.poll() is not None, "replaced", WAIT_S)
            assert "APP_REPLACED" in live.log, live.log
            with self.worker() as running:
                assert command.wait(WAIT_S) == 0, command.log
                yield running

    def load(self):
        """The program's globals, for use in this process. It sets variables, so call it before threads start."""
        return load(self.path.name, **self.env)


class ManySteps(Story):
    """An app with too many steps to compute by hand.

    The right results are those of a run in memory, which gets all the input at once and opens no stored
    data. The program lists its steps in STREAMS and TABLES, and each writes to `prefix` and its name.
    """

    prefix, partitions = "", 1

    def __init__(self, site, **env):
        super().__init__(site)
        self.env = env
        program = self.load()
        self._app = program["app"]
        self._tables = {self.prefix + name for name in program["TABLES"]}
        self.outputs = tuple(self.prefix + name for name in program["STREAMS"] | program["TABLES"])

    def expected_outputs(self):
        with IN_MEMORY:
            rows = run_in_memory(self._app, self.partitions, tuple(self.sent()), self.outputs)
        return self._results(rows)

    def found_outputs(self, records):
        return self._results({name: pairs(records[name]) for name in self.outputs})

    def check_stopped(self):
        super().check_stopped()
        assert [name for name, rows in self.expected_outputs().items() if not rows] == []

    def _results(self, records):
        """A table's last rows. A stream is compared whole, so a result that is written twice fails."""
        return {
            topic: Counter(last_values(rows).items() if topic in self._tables else rows)
            for topic, rows in records.items()
        }


def is_ready(running):
    try:
        with urlopen(f"http://{running.http}/readyz", timeout=WAIT_S):
            return True
    except HTTPError as error:
        error.close()  # It holds the response.
    except OSError:
        pass
    return False


@cache
def load(program, **env):
    with pytest.MonkeyPatch.context() as patch:
        for name, value in env.items():
            patch.setenv(name, value)
        return runpy.run_path(str(PROGRAMS / program))


@cache
def run_in_memory(app, partitions, sent, outputs):
    with app.test(partitions=partitions) as t:
        for topic, key, value, time_ms, _ in sent:
            t.send_raw(topic, value and value.encode(), key=key.encode(), timestamp=time_ms or None)
        return {name: [(one.key, one.value) for one in t.read_raw(name)] for name in outputs}


def pairs(records):
    return [(record.key(), record.value()) for record in records]


def texts(records):
    return [(record.key().decode(), record.value().decode()) for record in records]


def last_values(rows):
    """A table's rows from its updates, by the bytes of their keys. A key in two spellings shows twice."""
    return {key: value for key, value in dict(rows).items() if value is not None}
