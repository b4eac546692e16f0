"""What the workers' probes and `flowlog doctor` say."""

from __future__ import annotations

import json
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from tempfile import TemporaryFile
from typing import Final, NamedTuple

from tests.e2e.hosts.app import NAME
from tests.e2e.hosts.deployment import Deployment
from tests.process import Process
from tests.waiting import stretched

PROBE_TIMEOUT_S: Final = stretched(15)


class Probes(NamedTuple):
    """A worker at one moment. One that does not answer is neither alive nor ready."""

    is_alive: bool
    is_ready: bool
    tasks: frozenset[str]

    def __str__(self) -> str:
        words = "alive" if self.is_alive else "not alive", "ready" if self.is_ready else "not ready"
        return ", ".join([*words, *["no tasks"] * (not self.tasks)])


class Finding(NamedTuple):
    """A warning or a failure."""

    check: str
    message: str
    hint: str


def ask_probes(deployment: Deployment, node: int) -> Probes:
    """From the worker's own host, as a service manager does."""
    address = deployment.workers[node].http
    with deployment.network.entered(node):
        alive, ready, tasks = (_get(address, path) for path in ("/healthz", "/readyz", "/v1/tasks"))
    rows = json.loads(tasks)["tasks"] if tasks else []
    return Probes(alive is not None, ready is not None, frozenset(row["id"] for row in rows))


def answers_queries(deployment: Deployment, node: int) -> bool:
    """Whether a worker gives the rows of a table from all partitions."""
    return _get(deployment.workers[node].http, "/v1/tables/customers") is not None


def _get(address: str, path: str) -> bytes | None:
    """The body of an answer with the status 200."""
    with closing(HTTPConnection(address, timeout=PROBE_TIMEOUT_S)) as connection:
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.read() if answer.status == 200 else None
        except OSError, HTTPException:
            return None


def ask_doctor(bootstrap: str, stop: threading.Event) -> list[Finding] | None:
    """None if it was stopped. It gets only the app's name: with the code, it tries the database itself."""
    command = [sys.executable, "-m", "flowlog", "doctor", NAME, "-b", bootstrap, "-o", "json"]
    with TemporaryFile() as output, Process(command, stdout=output) as doctor:
        while doctor.poll() is None:
            if stop.wait(0.2):
                return None
        output.seek(0)
        rows = json.load(output)
    return [
        Finding(row["check"], row["message"], row["hint"])
        for row in rows
        if row["status"] in ("warning", "failed")
    ]
