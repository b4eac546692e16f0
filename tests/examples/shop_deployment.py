"""Releases of `examples/shop_project`, each installed from its wheel, and their processes."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from itertools import count

import httpx

from flowlog.base.ports import free_port
from tests.docs.blocks import ROOT
from tests.docs.terminal import INSTALLATION
from tests.process import Process
from tests.waiting import DEADLINE_S, stretched

APP = "shop.main:app"


def output_of(*command, **options):
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=stretched(DEADLINE_S), **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Project:
    """A copy of the example, to edit and to release."""

    def __init__(self, folder):
        self.source = folder / "source"
        self._folder, self._numbers = folder, count(1)
        caches = shutil.ignore_patterns(".*", "__pycache__", "flowlog-state")
        shutil.copytree(ROOT / "examples/shop_project", self.source, ignore=caches)

    def edit(self, module, old, new):
        path = self.source / "shop" / module
        assert path.read_text().count(old) == 1, (module, old)
        path.write_text(path.read_text().replace(old, new))

    def release(self):
        """Install the wheel into a new virtual environment, and return that one's Python.

        The environment borrows flowlog and Django from the installation under test.
        """
        folder = self._folder / f"release-{next(self._numbers)}"
        output_of(INSTALLATION / "bin/python", "-m", "venv", "--without-pip", folder)
        [own], [borrowed] = (env.glob("lib/*/site-packages") for env in (folder, INSTALLATION))
        (own / "borrowed.pth").write_text(f"import site; site.addsitedir({str(borrowed)!r})\n")
        build = "hatchling", "build", "--target", "wheel", "--directory", folder
        output_of(sys.executable, "-m", *build, cwd=self.source)
        install = "install", "--no-index", "--no-deps", "--disable-pip-version-check"
        python = folder / "bin/python"
        output_of(sys.executable, "-m", "pip", "--python", python, *install, *folder.glob("*.whl"))
        return python


class Deployment(ExitStack):
    """The workers, web services and commands on one broker. They never see the project's source."""

    def __init__(self, folder, bootstrap):
        super().__init__()
        self._folder, self._numbers = folder, count(1)
        self._environment = os.environ | {
            "FLOWLOG_BOOTSTRAP": bootstrap,
            "SHOP_WAIT": f"{stretched(60):.0f}s",
            "no_proxy": "127.0.0.1",
        }
        self._environment.pop("PYTHONPATH", None)
        self.http = self.enter_context(httpx.Client(timeout=stretched(DEADLINE_S), trust_env=False))

    def start(self, python, module, *arguments):
        log = self._folder / f"{next(self._numbers)}-{module}.log"
        command = [python, "-m", module, *arguments]
        return self.enter_context(Process(command, log, cwd=self._folder, env=self._environment))

    def flowlog(self, python, *arguments):
        """Run a command, and return its process once it has ended."""
        process = self.start(python, "flowlog", *arguments)
        process.wait()
        return process

    def stale_tables(self, python):
        """The tables that the strict plan warns of. Workers must be able to start all the same."""
        process = self.flowlog(python, "app", "plan", APP, "--strict", "-o", "json")
        plan, _ = json.JSONDecoder().raw_decode(process.log, process.log.index("{"))
        assert plan["can_start"], plan
        assert process.returncode == (6 if plan["findings"] else 0), plan
        return {finding["message"].split()[0] for finding in plan["findings"]}

    def start_workers(self, python, *machines):
        """Start a worker on each machine, which is the name of its state folder."""
        addresses = [f"127.0.0.1:{free_port()}" for _ in machines]
        workers = [
            self.start(python, "flowlog", "worker", APP, "--state-dir", machine, "--http", address)
            for machine, address in zip(machines, addresses, strict=True)
        ]
        for worker, address in zip(workers, addresses, strict=True):
            self._wait_for(worker, f"http://{address}/readyz", 200)
        return workers

    def start_web(self, python, *options):
        """Start gunicorn, and return its process and its URL."""
        address = f"127.0.0.1:{free_port()}"
        options = "--bind", address, "--threads", "4", "--no-control-socket", *options
        server = self.start(python, "gunicorn", "shop.web.wsgi", *options)
        self.callback(server.terminate)  # Its children would survive a kill.
        self._wait_for(server, f"http://{address}/", 404)
        return server, f"http://{address}"

    def _wait_for(self, process, url, status):
        def answers():
            try:
                return self.http.get(url).status_code == status
            except httpx.TransportError:
                return False

        process.wait_until(answers, f"an answer from {url}")
