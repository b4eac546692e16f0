"""`flowlog worker` in a process of its own, for tests that kill it."""

from __future__ import annotations

import json
import shutil
import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.request import ProxyHandler, Request, build_opener

from flowlog.base.ports import LOOPBACK, free_port
from tests.http_login import login_headers
from tests.process import Process

STOP_S = 20.0
DEATH_S = 60.0


class WorkerProcess:
    """A worker of one app, with a state folder that outlives a kill."""

    def __init__(
        self,
        app: str,
        bootstrap: str,
        folder: Path,
        name: str,
        properties: Mapping[str, str],
        *,
        standbys: bool = False,
        host: str = LOOPBACK,
    ) -> None:
        """`properties` are librdkafka's. `host` is where its HTTP server listens."""
        self._command = [sys.executable, "-m", "flowlog", "worker", app, "-b", bootstrap]
        self._command += [part for item in properties.items() for part in ("-X", "=".join(item))]
        self._command += ["--standbys"] * standbys + ["--insecure"] * (host != LOOPBACK)
        self._headers = login_headers(properties)
        self._folder = folder
        self._host = host
        self.name = name
        self.http = ""
        self._process: Process | None = None

    def start(self) -> None:
        assert self._process is None, "it runs already"
        self.http = f"{self._host}:{free_port()}"
        options = ["--http", self.http, "--state-dir", str(self._folder / self.name)]
        self._process = Process([*self._command, *options], self._log_path)

    def kill(self) -> None:
        """SIGKILL: nothing is flushed, committed or handed over."""
        self.running().kill()
        self._process = None

    def lose_disk(self) -> None:
        """Delete its state while it is down."""
        assert self._process is None, "it runs"
        shutil.rmtree(self._folder / self.name, ignore_errors=True)

    def wait_for_death(self) -> None:
        """Wait until it has killed itself."""
        assert self._process is not None, "start it first"
        assert self._process.wait(DEATH_S) == -signal.SIGKILL, self.log()
        self._process = None

    def start_again_if_it_found_no_broker(self) -> None:
        """As a service manager does: a worker ends if the broker is away while it starts."""
        process = self._process
        if process is not None and process.poll() and "error[CANNOT_CONNECT]" in self.log():
            self._process = None
            self.start()

    def pause(self, seconds: float) -> None:
        """SIGSTOP, and SIGCONT after a while: to others it looks dead."""
        process = self.running()
        process.freeze()
        time.sleep(seconds)
        process.thaw()

    def stop(self) -> None:
        """SIGTERM, and a clean end."""
        self.running().stop(STOP_S)
        self._process = None

    def close(self) -> None:
        """End it whatever it does."""
        if self._process is not None:
            self._process.kill()
            self._process = None

    def running(self) -> Process:
        """The process; fails with its last words if it ended by itself."""
        assert self._process is not None, "start it first"
        self._process.check_running()
        return self._process

    @property
    def is_running(self) -> bool:
        """Whether it was started and not ended by us."""
        return self._process is not None

    def log(self) -> str:
        return self._log_path.read_text()[-4000:]

    def ask(self, path: str) -> Any:
        """What its HTTP server answers; None while it cannot say."""
        self.running()
        opener = build_opener(ProxyHandler({}))
        request = Request(f"http://{self.http}{path}", headers=self._headers)
        try:
            with opener.open(request, timeout=5) as answer:
                return json.loads(answer.read())
        except HTTPError as error:
            with error:
                if error.code in (404, 503):
                    return None
                raise
        except URLError, ConnectionError, TimeoutError:
            return None

    @property
    def _log_path(self) -> Path:
        return self._folder / f"{self.name}.log"
