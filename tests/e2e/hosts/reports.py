"""What the workers' probes and `flowlog doctor` say."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Final, NamedTuple

from tests.e2e.hosts.app import NAME
from tests.e2e.hosts.deployment import Deployment
from tests.waiting import stretched

PROBE_TIMEOUT_S: Final = stretched(5)
DOCTOR_TIMEOUT_S: Final = stretched(120)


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
    hint: str = ""


def ask_probes(deployment: Deployment, node: int) -> Probes:
    """From the worker's own host, as a service manager does."""
    address = deployment.workers[node].http
    with deployment.network.entered(node):
        alive, ready, tasks = (_get(address, path) for path in ("/healthz", "/readyz", "/v1/tasks"))
    rows = json.loads(tasks)["tasks"] if tasks else []
    return Probes(alive is not None, ready is not None, frozenset(row["id"] for row in rows))


def _get(address: str, path: str) -> bytes | None:
    """The body of an answer with the status 200."""
    with closing(HTTPConnection(address, timeout=PROBE_TIMEOUT_S)) as connection:
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.read() if answer.status == 200 else None
        except (OSError, HTTPException):
            return None


def ask_doctor(bootstrap: str) -> list[Finding]:
    """It gets only the app's name. With the code, it would try the database itself."""
    command = [sys.executable, "-m", "flowlog", "doctor", NAME, "-b", bootstrap, "-o", "json"]
    try:
        done = subprocess.run(command, capture_output=True, timeout=DOCTOR_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        return [Finding("no answer", f"doctor did not end within {DOCTOR_TIMEOUT_S:.0f} s")]
    if not done.stdout:
        return [Finding("no answer", done.stderr.decode())]
    return [
        Finding(row["check"], row["message"], row["hint"])
        for row in json.loads(done.stdout)
        if row["status"] in ("warning", "failed")
    ]
