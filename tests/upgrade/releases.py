"""Runs brokers and workers of a released commit, or of the working tree."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from flowlog.base.ports import free_ports
from flowlog.testing.broker_process import BrokerProcess
from tests.process import Process
from tests.waiting import stretched

RELEASES = tuple(Path(__file__).with_name("releases.txt").read_text().split())
"""The released commits, the oldest first. The scripts install those of the same list."""
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH = RELEASES[:7]
LAST, TREE = RELEASES[-1], "tree"
WAIT_S = 120
QUICK = {
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "group.initial.rebalance.delay.ms": "0",
}


earlier_release = pytest.mark.slow
"""Marks a test of an earlier release that CI need not run for each commit."""


def between(first, last):
    """These two releases and those between them, as parameters of a test. CI runs the last."""
    earlier = RELEASES[RELEASES.index(first) : RELEASES.index(last)]
    return [*(pytest.param(release, marks=earlier_release) for release in earlier), last]


def since(first):
    """This release and the later ones, as parameters of a test."""
    return between(first, LAST)


def variants(first, *others):
    """Parameters of a test, of which CI runs the first."""
    return [first, *(pytest.param(one, marks=pytest.mark.slow) for one in others)]


def command(release):
    if release == TREE:
        return str(Path(sys.executable).with_name("flowlog"))
    return str(Path(os.environ["FLOWLOG_RELEASES"], release, "bin", "flowlog"))


def run(*arguments, **options):
    """What a command prints. The command must succeed."""
    done = subprocess.run(
        arguments, capture_output=True, text=True, timeout=stretched(900), **options
    )
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-8000:]
    return done.stdout


def flowlog(release, *arguments, **options):
    return run(command(release), *arguments, **options)


@contextmanager
def started(release, *arguments, **options):
    """A command that runs beside the test, and is killed at the end of the block."""
    with Process([command(release), *arguments], **options) as process:
        try:
            yield process
        finally:
            process.kill()


def python(release, *arguments, **options):
    return run(Path(command(release)).with_name("python"), *arguments, **options)


def broker(release, data_dir, properties=QUICK, port=0, **options):
    script = 'until [ "$1" = broker ]; do shift; done; exec "$0" "$@"'
    instead_of_python = ["sh", "-c", script, command(release)]
    process = BrokerProcess(data_dir, properties, prefix=instead_of_python, **options)
    process.port = port
    return process


class ReleaseWorker:
    """A worker of a release, or of the working tree."""

    def __init__(self, release, program, bootstrap, folder, env, *options):
        folder.mkdir(exist_ok=True)
        self.http = f"127.0.0.1:{free_ports(1)[0]}"
        log_path = folder / f"{time.time_ns()}.log"
        arguments = [program, "-b", bootstrap, "--state-dir", folder / "state", "--http", self.http]
        words = [command(release), "worker", *arguments, *options]
        self.process = Process(words, log_path, cwd=folder, env=os.environ | env)

    @property
    def log(self):
        return self.process.log

    def get(self, path):
        try:
            with urlopen(f"http://{self.http}/v1/{path}", timeout=WAIT_S) as response:
                return json.load(response)
        except HTTPError as error:
            error.close()  # It holds the response.
            raise

    def rows(self, table):
        """The table's values by key, or the reason why the worker does not serve them yet."""
        try:
            return {row["key"]: row["value"] for row in self.get(f"tables/{table}")["entries"]}
        except OSError as error:
            return str(error)

    def wait_until(self, get, wanted=True):
        try:
            self.process.wait_until(lambda: get() == wanted, repr(wanted), WAIT_S)
        except TimeoutError as error:
            error.add_note(f"found: {get()!r}")
            raise

    def stop(self):
        self.process.stop(WAIT_S)


@contextmanager
def worker(*arguments):
    running = ReleaseWorker(*arguments)
    with running.process:
        yield running
