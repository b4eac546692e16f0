"""Runs brokers and workers of a released commit, or of the working tree."""

import fcntl
import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from flowlog.base.ports import free_ports
from flowlog.testing.broker_process import BrokerProcess
from tests.http_login import login_headers
from tests.process import Process
from tests.waiting import stretched, wait_until

ROOT = Path(__file__).parents[2]
RELEASES = tuple(Path(__file__).with_name("releases.txt").read_text().split())
"""The released commits, the oldest first."""
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH = RELEASES[:8]
LAST, TREE = RELEASES[-1], "tree"
WAIT_S = 120
POLL_S = 0.25
"""Each look at a worker's tables costs it CPU time."""
QUICK = {
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "group.initial.rebalance.delay.ms": "0",
}


@cache
def install(release):
    """The release's folder, with `bin` and `source`. The first call installs it."""
    script = ROOT / "scripts" / "releases.sh"
    with script.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Releases share their packages.
        return Path(run(script, release).strip())


def command(release):
    """The path of the release's `flowlog`."""
    folder = Path(sys.executable).parent if release == TREE else install(release) / "bin"
    return str(folder / "flowlog")


def flowlog_words(release):
    """The same as a command line. That of the tree has the form that `tests.suite.forking` forks."""
    return [sys.executable, "-P", "-m", "flowlog"] if release == TREE else [command(release)]


def run(*arguments, **options):
    """What a command prints. The command must succeed."""
    done = subprocess.run(
        arguments, capture_output=True, text=True, timeout=stretched(900), **options
    )
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-8000:]
    return done.stdout


def flowlog(release, *arguments, **options):
    return run(*flowlog_words(release), *map(str, arguments), **options)


@contextmanager
def started(release, *arguments, **options):
    """A command that runs beside the test, and is killed at the end of the block."""
    with Process([*flowlog_words(release), *arguments], **options) as process:
        try:
            yield process
        finally:
            process.kill()


def python(release, *arguments, **options):
    return run(Path(command(release)).with_name("python"), *arguments, **options)


def broker(release, data_dir, properties=QUICK, port=0, **options):
    script = 'until [ "$1" = broker ]; do shift; done; exec "$0" "$@"'
    instead_of_python = [] if release == TREE else ["sh", "-c", script, command(release)]
    process = BrokerProcess(data_dir, properties, prefix=instead_of_python, **options)
    process.port = port
    return process


def differences(found, wanted, place=""):
    """A text that shows only the entries that differ, if both are dictionaries."""
    if not (isinstance(found, dict) and isinstance(wanted, dict)):
        return f"{place}found {found!r}, wanted {wanted!r}"
    keys = (key for key in found | wanted if found.get(key) != wanted.get(key))
    return "\n".join(differences(found.get(x), wanted.get(x), f"{place}{x!r}: ") for x in keys)


class ReleaseWorker:
    """A worker of a release, or of the working tree."""

    def __init__(self, release, program, bootstrap, folder, env, *options):
        (folder / "logs").mkdir(parents=True, exist_ok=True)
        self.http = f"127.0.0.1:{free_ports(1)[0]}"
        given = (str(one)[2:].partition("=") for one in options if str(one).startswith("-X"))
        self._headers = login_headers({name: value for name, _, value in given})
        log_path = folder / "logs" / f"{time.time_ns()}.log"
        arguments = [program, "-b", bootstrap, "--state-dir", folder / "state", "--http", self.http]
        words = [*flowlog_words(release), "worker", *arguments, *options]
        self.process = Process(words, log_path, cwd=folder, env=os.environ | env)

    @property
    def log(self):
        return self.process.log

    def get(self, path):
        request = Request(f"http://{self.http}/v1/{path}", headers=self._headers)
        try:
            with urlopen(request, timeout=WAIT_S) as response:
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
        """Fails at once if the worker ends."""

        def is_reached():
            found[:] = [get()]
            if found != [wanted]:
                self.process.check_running()
            return found == [wanted]

        def explain():
            return f"{differences(found[0], wanted)}\n{self.log[-3000:]}"

        found = []
        options = {"deadline_s": WAIT_S, "step": lambda: time.sleep(POLL_S), "explain": explain}
        wait_until(is_reached, "as wanted", **options)

    def stop(self):
        self.process.stop(WAIT_S)


@contextmanager
def worker(*arguments):
    running = ReleaseWorker(*arguments)
    with running.process:
        yield running
