"""A broker and a worker as children of this process: what `dev` and `demo` have in common."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, Final, Self

from flowlog.base.data_paths import data_path
from flowlog.base.durable_files import make_folder
from flowlog.base.logs import text_lines
from flowlog.base.ports import free_port, free_ports
from flowlog.cli.common.http_options import http_arguments
from flowlog.config.sections import DEFAULT_HTTP
from flowlog.errors import FlowlogError
from flowlog.running.data_folder import DataFolder, FolderLock, Holder, end_sessions_of_last_run
from flowlog.web.server import claimed_address

from .children import (
    STOP_SECONDS,
    Child,
    ChildExited,
    ChildLine,
    Event,
    Events,
    StopRequested,
    has_terminal,
)
from .dev_link import UNDER_DEV, ChildLink, Role

READY_SECONDS: Final = 30.0
BREAKPOINT_MAX_MS: Final = 86_400_000
"""The longest poll interval there is. After it, the worker repeats the batch."""
_ADDRESS: Final = re.compile(r"(\[[0-9a-f:]+\]|[\w.-]+):(\d+)")

# For local development: no initial rebalance delay, and topics are created on demand.
NO_USERS: Final = {"FLOWLOG_HTTP_LOGINS": "token"}
"""These brokers have no users, whatever `flowlog.toml` says of another cluster."""
STORE_URL: Final = "remote.log.storage.url"
DEV_SETTINGS: Final[Mapping[str, str]] = {
    "auto.create.topics.enable": "true",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "8",
}


class DevSession:
    """A context manager that runs one broker or a cluster; `start_worker` runs an app on it.

    Leaving stops the worker, then the broker, then deletes the folder if it is temporary. If this
    process is killed, the children stop by themselves and the broker deletes the folder.
    """

    def __init__(
        self,
        *,
        port: int,
        data_dir: Path | None,
        broker_count: int = 1,
        settings: Mapping[str, str] | None = None,
        output: IO[bytes] | None = None,
        broker_http: str | None = None,
    ) -> None:
        """Nothing starts yet.

        Args:
            port: of the first broker on loopback; 0 takes a free one.
            data_dir: a folder to keep; a temporary one if None.
            broker_count: with three or more no record is lost when one of them is killed.
            settings: broker settings that override `DEV_SETTINGS`.
            output: where the worker's output goes; this process's own unless given.
            broker_http: the first broker's HTTP address; none if None.
        """
        self.events: Events = SimpleQueue()
        self.is_temporary = data_dir is None
        self.bootstrap = ""
        self.http = ""
        self.registry = ""
        self.broker_urls: list[str] = []
        self._broker_http = broker_http
        self.worker: Child | None = None
        self._linked: list[Child] = []
        self._port = port
        self._settings = {**DEV_SETTINGS, **(settings or {})}
        self._output = output
        self._chosen_dir = data_dir
        self._count = broker_count
        self._arguments: dict[str, list[str]] = {}
        self._brokers: dict[str, Child] = {}
        self._lock: FolderLock | None = None
        self._claims = ExitStack()

    def __enter__(self) -> Self:
        if self._chosen_dir is None:
            self.data_dir = Path(tempfile.mkdtemp(prefix="flowlog-dev-"))
            self._settings.setdefault("durability", "replicated")  # It needs no syncs.
        else:
            self.data_dir = data_path(self._chosen_dir).absolute()
            make_folder(self.data_dir, 0o700)
        if self._settings.get("remote.log.storage.system.enable") != "false":
            self._settings.setdefault(STORE_URL, str(self.data_dir / "remote-storage"))
        try:
            self._lock = FolderLock(DataFolder.named(self._chosen_dir or self.data_dir))
            self._lock.take("dev")
            self._start_brokers()
            if not self.is_temporary:
                end_sessions_of_last_run(DataFolder.named(self.data_dir), self.bootstrap)
            self._lock.announce(Holder("dev", os.getpid(), self.bootstrap, self.http))
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start_worker(self, app: str) -> None:
        """Start the app's worker, with its state in the data folder, serving queries on `http`."""
        self.worker = self._start_app(app, None)

    def start_linked(self, app: str, role: Role) -> Child:
        """Start a process that imports the app, and asks before it runs a worker; see `reloading`."""
        if self.worker is not None:
            self.worker.release_terminal()
        child = self._start_app(app, ChildLink(role, self.data_dir / "code"))
        self._linked = [*(other for other in self._linked if other.poll() is None), child]
        return child

    def _start_app(self, app: str, link: ChildLink | None) -> Child:
        self.http = self.http or self._claims.enter_context(claimed_address(DEFAULT_HTTP))
        state_dir = str(self.data_dir / "state")
        addresses = ["-b", self.bootstrap, "-X", "security.protocol=plaintext", "--http", self.http]
        registry = {"FLOWLOG_REGISTRY": self.registry} if self.registry else {}
        shares_terminal = self._output is None and has_terminal()
        if shares_terminal:
            addresses += ["-X", f"max.poll.interval.ms={BREAKPOINT_MAX_MS}"]
        return Child(
            "worker",
            ["worker", app, *addresses, "--state-dir", state_dir],
            self.events,
            output=self._output,
            variables={**NO_USERS, UNDER_DEV: "1", **registry},
            link=link,
            shares_terminal=shares_terminal,
        )

    def stop_worker(self) -> None:
        """Stop the worker if it runs."""
        if self.worker is not None:
            self.worker.stop()
            self.worker = None

    def close(self) -> None:
        """Stop everything in order; a second Ctrl-C meanwhile kills what is left."""
        try:
            others = [child for child in self._linked if child is not self.worker]
            for child in others:
                child.terminate()
            self.stop_worker()
            for child in others:
                child.finish(kill_after_s=STOP_SECONDS)
            for broker in self._brokers.values():
                broker.terminate()
            for broker in self._brokers.values():
                broker.stop()
        finally:
            self.kill()

    def kill(self) -> None:
        """End everything now and delete the temporary folder."""
        for child in (self.worker, *self._linked, *self._brokers.values()):
            if child is not None:
                child.finish(kill_after_s=0)
        self._claims.close()
        lock = self._lock
        self._lock = None
        if lock is not None:
            lock.close()
        if self.is_temporary:
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def _start_brokers(self) -> None:
        if self._count == 1:
            self._check_folders(("broker-*",), "several brokers")
            self._arguments["broker"] = self._broker_arguments("broker", self._port)
        else:
            self._check_folders(("broker",), "one broker")
            self._check_folders((f"broker-{self._count + 1}",), "more brokers")
            if self._count >= 3 and not (self.data_dir / "broker-3").exists():
                self._check_folders(("broker-2",), "two brokers, with one voter")
            ports = _ports_from(self._port, self._count)
            voters = ports[: 3 if self._count >= 3 else 1]
            addresses = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(voters, 1))
            for node, port in enumerate(ports, 1):
                name = f"broker-{node}"
                arguments = [*self._broker_arguments(name, port), "--node-id", str(node)]
                self._arguments[name] = [*arguments, "--voters", addresses]
        for number, (name, arguments) in enumerate(self._arguments.items()):
            arguments += http_arguments(self._broker_http, number)
            self.start_broker(name)
        self.bootstrap = ",".join(self._wait_ready() for _ in self._arguments)

    def _check_folders(self, patterns: Sequence[str], whose: str) -> None:
        """Refuse the data of another number of brokers: some of it would be missing."""
        if any(path for pattern in patterns for path in self.data_dir.glob(pattern)):
            raise FlowlogError(
                f"{self.data_dir} has the data of {whose}",
                code="OTHER_DATA",
                hint="start as many brokers as before, or choose another folder",
            )

    def _broker_arguments(self, name: str, port: int) -> list[str]:
        arguments = ["broker", "--log-level", "warning"]
        arguments += ["--listen", f"127.0.0.1:{port}"]
        arguments += ["--data-dir", str(self.data_dir / name)]
        for key, value in self._settings.items():
            arguments += ["-X", f"{key}={value}"]
        return arguments

    def start_broker(self, name: str) -> None:
        """Start or restart a broker."""
        self._brokers[name] = Child(
            name,
            self._arguments[name],
            self.events,
            read_errors=True,
            variables={**NO_USERS, "FLOWLOG_CLIENT__SECURITY_PROTOCOL": "plaintext"},
            remove_when_orphaned=self.data_dir if self.is_temporary else None,
        )

    def _wait_ready(self) -> str:
        """The broker's address from its `ready` line.

        Raises:
            FlowlogError: it exited first, or was not ready in time; includes its output.
            KeyboardInterrupt: a stop was requested.
        """
        lines: list[str] = []
        deadline = time.monotonic() + READY_SECONDS
        while (left_s := deadline - time.monotonic()) > 0:
            event = wait_event(self.events, left_s)
            if isinstance(event, StopRequested):
                raise KeyboardInterrupt
            if isinstance(event, ChildExited):
                raise broker_failed(lines, self._port)
            if isinstance(event, ChildLine):
                lines += text_lines(event.text)
                if lines[-1].startswith("http: "):
                    self.broker_urls.append(lines[-1].removeprefix("http: "))
                if lines[-1].startswith("ready"):
                    return address_in(lines[-1]) or f"127.0.0.1:{self._port}"
        raise FlowlogError(
            "the broker is not ready", code="TIMED_OUT", hint=lines[-1] if lines else ""
        )


def wait_event(events: Events, timeout_s: float | None = None) -> Event | None:
    """The next event, or None after the time limit."""
    with suppress(Empty):
        return events.get(timeout=timeout_s)
    return None


def address_in(text: str) -> str | None:
    """The first HOST:PORT in a line."""
    match = _ADDRESS.search(text)
    return match[0] if match else None


def broker_failed(lines: list[str], port: int) -> FlowlogError:
    """Why the broker ended, from its own error lines."""
    fields: dict[str, str] = {}
    for line in lines:
        match = re.fullmatch(r"(error\[(?P<code>\w+)\]|hint|try): (?P<text>.*)", line)
        if match:
            fields[match[1].partition("[")[0]] = match["text"]
            fields.setdefault("code", match["code"] or "")
    code = fields.get("code") or "BROKER_FAILED"
    if code == "ADDRESS_IN_USE":
        return FlowlogError(
            fields["error"],
            code=code,
            hint="stop it, or choose another port",
            try_command=f"flowlog dev --port {port + 1}",
        )
    return FlowlogError(
        fields.get("error") or (lines[-1] if lines else "the broker exited before it was ready"),
        code=code,
        hint=fields.get("hint", ""),
        try_command=fields.get("try", ""),
    )


def _ports_from(first: int, count: int) -> list[int]:
    """`first`, even if it is in use, and the following ports where they are free. 0: any ports."""
    if not first:
        return free_ports(count)
    return [first, *(free_port(first + number) for number in range(1, count))]
