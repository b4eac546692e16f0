"""`PostgresServer`: a real PostgreSQL on loopback, for tests and benchmarks."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal, Self

from flowlog.base.ports import free_ports
from tests.e2e.clients.cache import UnavailableError
from tests.process import Process
from tests.suite.second_try import first_start
from tests.waiting import wait_until

WAIT_S: Final = 120.0


def programs_folder() -> Path:
    """Where `initdb` and its siblings are: version 15 under `scripts/test-servers`.

    Raises:
        UnavailableError: PostgreSQL is not installed.
    """
    if folder := os.environ.get("FLOWLOG_TEST_OLDER_POSTGRES"):
        return Path(folder).resolve()
    # Debian keeps them off the PATH.
    found = shutil.which("initdb") or max(
        Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None
    )
    if found is None:
        raise UnavailableError("there is no initdb on the PATH: install PostgreSQL")
    return Path(found).resolve().parent


def newest_programs_folder() -> Path:
    """The programs of PostgreSQL 18. Raises UnavailableError outside `scripts/test-servers`."""
    if folder := os.environ.get("FLOWLOG_TEST_NEWEST_POSTGRES"):
        return Path(folder).resolve()
    raise UnavailableError("set FLOWLOG_TEST_NEWEST_POSTGRES to the bin folder of PostgreSQL 18")


class PostgresServer:
    """A context manager. The user and the database are `postgres`, without a password.

    PostgreSQL refuses to run as root, so root runs it as `nobody`. That user cannot enter pytest's
    folders, so the server has a temporary folder of its own. With `standby_of`, it is a standby
    that follows that server through the slot `standby`.
    """

    def __init__(
        self,
        settings: Mapping[str, str] | None = None,
        *,
        wal_level: Literal["replica", "logical"] = "replica",
        newest: bool = False,
        standby_of: PostgresServer | None = None,
    ) -> None:
        self._primary = standby_of
        self._programs = newest_programs_folder() if newest else programs_folder()
        [self.port] = free_ports(1)
        self.url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        self._settings = {
            "listen_addresses": "127.0.0.1",
            **(settings or {}),
            "wal_level": wal_level,
            "port": str(self.port),
            "unix_socket_directories": "",
        }
        self._process: Process | None = None

    def __enter__(self) -> Self:
        self._folder = Path(tempfile.mkdtemp(prefix="flowlog-postgres-"))
        self._as_owner: dict[str, Any] = {"cwd": self._folder}
        try:
            if os.geteuid() == 0:
                user = pwd.getpwnam("nobody")
                os.chown(self._folder, user.pw_uid, user.pw_gid)
                self._as_owner |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            options = "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"
            if self._primary is None:
                self._run("initdb", "--pgdata=data", "--username=postgres", *options)
            else:
                follow = "--write-recovery-conf", "--create-slot", "--slot=standby"
                source = "--dbname", self._primary.url, "--checkpoint=fast"
                self._run("pg_basebackup", "--pgdata=data", "--no-sync", *source, *follow)
            with first_start("PostgreSQL"):
                self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self._folder)

    def start(self) -> None:
        """Start it on its data and port. Returns when it takes connections."""
        assert self._process is None, "it runs already"
        command = [str(self._programs / "postgres"), "-D", "data"]
        command += [f"--{name}={value}" for name, value in self._settings.items()]
        with (self._folder / "log").open("ab") as log:
            process = Process(command, stdout=log, stderr=log, **self._as_owner)
        self._process = process
        probe = [self._programs / "pg_isready", "--quiet", "--dbname", self.url]

        def is_ready() -> bool:
            assert process.poll() is None, self.log()
            return subprocess.run(probe, check=False).returncode == 0

        wait_until(is_ready, what="PostgreSQL's start", deadline_s=WAIT_S)

    def stop(self) -> None:
        """Shut it down cleanly."""
        self._end(signal.SIGINT)

    def kill(self) -> None:
        """End all its processes without a checkpoint. The next start recovers as after a crash."""
        self._end(signal.SIGQUIT)

    def sql(self, statements: str) -> list[str]:
        """Run statements. Returns the rows, with `|` between their columns."""
        options = "--no-psqlrc", "--quiet", "--no-align", "--tuples-only"
        return self._run("psql", *options, "--command", statements, self.url).splitlines()

    def dump(self) -> None:
        """Save the database with `pg_dump`."""
        self._run("pg_dump", "--format=custom", "--file=dump", self.url)

    def restore(self) -> None:
        """Replace the tables with those of the last dump."""
        self._run("pg_restore", "--clean", "--single-transaction", "--dbname", self.url, "dump")

    def copy_disk(self) -> None:
        """Shut it down, copy its data directory with the slots, and start it again."""
        self.stop()
        shutil.rmtree(self._folder / "copy", ignore_errors=True)
        subprocess.run(["cp", "-Rp", "data", "copy"], check=True, **self._as_owner)
        self.start()

    def restore_disk(self, *, new_timeline: bool = False) -> None:
        """Start it from the copy, which is used up."""
        self.kill()
        shutil.rmtree(self._folder / "data")
        (self._folder / "copy").rename(self._folder / "data")
        if new_timeline:
            subprocess.run(["touch", "data/standby.signal"], check=True, **self._as_owner)
        self.start()
        if new_timeline:
            self.promote()

    def promote(self) -> None:
        """Make a standby the primary."""
        assert self.sql("SELECT pg_promote()") == ["t"]

    def log(self) -> str:
        """What the server has logged."""
        return (self._folder / "log").read_text()

    def _end(self, signal_number: int) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal_number)
            process.wait(WAIT_S)

    def _run(self, program: str, *arguments: str) -> str:
        command = [self._programs / program, *arguments]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=WAIT_S, **self._as_owner
        )
        assert done.returncode == 0, done.stderr
        return done.stdout
