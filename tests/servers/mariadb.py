"""`MariaDbServer`: a real MariaDB, or MySQL, on loopback."""

import getpass
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pymysql
from pymysql.constants import CLIENT

from flowlog.base.ports import free_ports
from tests.broker.security.secured import Keys
from tests.e2e.clients.cache import UnavailableError
from tests.process import Process
from tests.suite.second_try import first_start
from tests.waiting import wait_until

WAIT_S = 120.0
_CARELESS_DEFAULTS = (
    "--sql-mode=NO_BACKSLASH_ESCAPES",
    "--default-storage-engine=MyISAM",
    "--default-time-zone=+02:00",
    "--character-set-server=latin1",
    "--max-allowed-packet=2M",
)
"""A sink must not rely on the server's settings."""


class MariaDbServer:
    """A context manager. The user `root` has no password. `keys` signed its certificate."""

    def __init__(self, *, is_mysql=False):
        found = os.environ.get("FLOWLOG_TEST_MYSQL") if is_mysql else shutil.which("mariadbd")
        if not found:
            raise UnavailableError("the database server is missing: run scripts/test-servers")
        self._program, self._is_mysql, self._process = Path(found).resolve(), is_mysql, None
        self._base = self._program.parent.parent
        libraries = os.pathsep.join(map(str, self._base.glob("lib/*-linux-gnu")))
        self._environment = {**os.environ, "LD_LIBRARY_PATH": libraries}
        [self.port] = free_ports(1)
        self.url = f"{'mysql' if is_mysql else 'mariadb'}://root@127.0.0.1:{self.port}"

    def __enter__(self):
        self._folder = Path(tempfile.mkdtemp(prefix="flowlog-mariadb-"))
        try:
            self.keys = Keys(self._folder / "keys")
            self._certificate = self.keys.certificate("server", ["127.0.0.1"])
            self._initialize()
            with first_start("The database server"):
                self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self._folder)

    def connect(self, database=None):
        return pymysql.connect(
            host="127.0.0.1",
            port=self.port,
            user="root",
            database=database,
            autocommit=True,
            ssl_disabled=True,
            client_flag=CLIENT.MULTI_STATEMENTS,
            init_command="SET sql_mode = 'ANSI_QUOTES', default_storage_engine = InnoDB",
        )

    def start(self):
        """Start it on its data and port. Returns when it takes connections."""
        command = self._command(
            "--bind-address=127.0.0.1",
            f"--port={self.port}",
            f"--socket={self._folder}/socket",
            f"--ssl-cert={self._certificate}",
            f"--ssl-key={self._certificate}",
            *_CARELESS_DEFAULTS,
        )
        with (self._folder / "log").open("ab") as log:
            self._process = Process(command, stdout=log, stderr=log, env=self._environment)
        wait_until(self._is_ready, what="the database's start", deadline_s=WAIT_S)

    def kill(self):
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait(WAIT_S)

    def _command(self, *options):
        of_mysql = "--mysqlx=OFF", "--skip-log-bin", "--performance-schema=OFF"
        return [
            self._program,
            "--no-defaults",
            f"--user={getpass.getuser()}",
            f"--basedir={self._base}",
            f"--datadir={self._folder}/data",
            f"--tmpdir={self._folder}",
            "--innodb-flush-log-at-trx-commit=2",
            "--innodb-use-native-aio=0",
            *(of_mysql if self._is_mysql else ["--innodb-log-file-size=16M", "--debug-no-sync"]),
            *options,
        ]

    def _initialize(self):
        (self._folder / "data").mkdir()
        script = "CREATE DATABASE mysql;\nUSE mysql;\nSET @auth_root_socket = NULL;\n"
        script += "".join(
            map(Path.read_text, sorted(self._base.glob("share/m*/*_system_tables*.sql")))
        )
        done = subprocess.run(
            self._command("--initialize-insecure" if self._is_mysql else "--bootstrap"),
            input=script,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            env=self._environment,
            check=False,
        )
        assert done.returncode == 0, done.stderr

    def _is_ready(self):
        assert self._process.poll() is None, (self._folder / "log").read_text()
        try:
            self.connect().close()
        except pymysql.OperationalError:
            return False
        return True
