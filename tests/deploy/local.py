"""Runs the commands of a deployment as local processes, each with a folder for its file system."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx

from flowlog.base.ports import free_port
from flowlog.cli.getting_started.init import NODE_PORT_OFFSET
from tests.process import Process
from tests.waiting import stretched, wait_until

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "deploy"
FLOWLOG = [sys.executable, "-m", "flowlog"]
PASSWORD = "password-of-shop"
DEADLINE_S = 120
SHOP = """
import flowlog as fl

app = fl.App("shop", partitions=2)
counts = app.topic("orders", value=str).count(name="counts")
"""


def rooted(text, root):
    """The text with the deployment's absolute paths moved under `root`."""
    return re.sub(r"(?<![\w/.:])/(?=etc/|var/|opt/|app/|run/)", f"{root}/", text)


def put(source, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def output_of(*command, **options):
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=stretched(600), **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def status_of(url, **headers):
    """As a probe asks: without checking the certificate. None if there is no answer."""
    try:
        return httpx.get(
            url, headers=headers, verify=False, trust_env=False, timeout=stretched(60)
        ).status_code
    except httpx.TransportError:
        return None


def node_address():
    """A free address for a node's clients, whose port for other nodes is free too."""
    while True:
        port = free_port()
        if free_port(port + NODE_PORT_OFFSET) == port + NODE_PORT_OFFSET:
            return f"127.0.0.1:{port}"


class Deployment(ExitStack):
    """An operator's folder, and the processes that run. Leaving it kills what is left."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self._logs = {}
        self._environ = {k: v for k, v in os.environ.items() if not k.startswith("FLOWLOG_")}

    def run(self, line, *, stdin="", code=0, variables=(), cwd=None):
        """Run a `flowlog` command line in the folder; return its output, or its errors if it must fail.

        With `code=None` it may fail, and the result is then None.
        """
        done = subprocess.run(
            [*FLOWLOG, *shlex.split(line)[1:]],
            cwd=cwd or self.folder,
            env=self._environ | dict(variables),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
        if code is None:
            return None if done.returncode else done.stdout
        assert done.returncode == code, f"{line}: {done.stderr}\n{self.logs()}"
        return done.stderr if code else done.stdout

    def wait_for_success(self, line, *, stdin=""):
        self.wait_until(lambda: self.run(line, stdin=stdin, code=None) is not None, line)

    def start(self, name, arguments, variables=(), *, cwd=None, program=FLOWLOG):
        log = self.folder / f"{name}.log"
        with log.open("ab") as output:
            process = Process(
                [*program, *arguments],
                cwd=cwd or self.folder,
                env=self._environ | dict(variables),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.enter_context(process)
        self.callback(process.kill)
        self._logs[process] = log
        return process

    def stop(self, process, within_s=DEADLINE_S):
        process.terminate()
        assert process.wait(within_s) == 0, self.logs()

    def logs(self):
        return "\n".join(f"{log.name}:\n{log.read_text()}" for log in self._logs.values())

    def wait_until(self, is_done, what):
        def check():
            assert not any(process.poll() for process in self._logs), self.logs()
            return is_done()

        wait_until(check, what=what, deadline_s=DEADLINE_S)

    def init_secure(self):
        """Return the commands that it prints."""
        addresses = set()
        while len(addresses) < 3:
            addresses.add(node_address())
        (self.folder / "shop.py").write_text(SHOP)
        nodes = ",".join(addresses)
        steps = self.run(f"flowlog init --secure --nodes {nodes}").splitlines()
        (self.folder / "secrets/shop.password").write_text(PASSWORD)
        return steps

    def add_shop(self):
        """Once the cluster is up, give the app its user and its ACLs."""
        self.wait_for_success("flowlog cluster health --watch --exit-when-healthy --profile admin")
        self.run("flowlog users add shop --password-file secrets/shop.password --profile admin")
        self.run("flowlog acl grant-app shop.py --user shop --profile admin")

    def check_shop(self, workers):
        """Each of the workers answers for the keys of both partitions."""
        orders = "flowlog produce orders -K = --profile admin"
        self.wait_for_success("flowlog topics describe orders --profile admin")
        self.run(orders, stdin="".join(f"{key}=tea\n" for key in "abcdef"))
        for worker in workers:

            def has_all(worker=worker):
                found = self.run(f"flowlog state scan counts -o json --http {worker}", code=None)
                return found and [row["value"] for row in json.loads(found)] == [1] * 6

            self.wait_until(has_all, f"six rows at {worker}")
        secrets = [path.read_text().strip() for path in self.folder.glob("secrets/*.password")]
        secrets.append((self.folder / "secrets/http.token").read_text().strip())
        assert not any(secret in self.logs() for secret in secrets)
