"""`running_rsyslog`: a real rsyslog on loopback, which reads and writes no log of this machine."""

import os
import shutil
import socket
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.e2e.clients.cache import UnavailableError
from tests.process import Process
from tests.suite.second_try import first_start


@contextmanager
def running_rsyslog(folder, config, port):
    """Yields its process, once it listens on the TCP port that the configuration names."""
    found = shutil.which("rsyslogd")
    base = Path(found or "/").resolve().parent.parent
    omkafka = [*base.glob("lib*/rsyslog/omkafka.so"), *base.glob("lib/*/rsyslog/omkafka.so")]
    if found is None or not omkafka:
        raise UnavailableError("there is no rsyslogd with omkafka: run scripts/test-servers")
    path = folder / "rsyslog.conf"
    # Without `processInternalMessages`, its own messages may go to /dev/log.
    path.write_text(f'global(workDirectory="{folder}" processInternalMessages="on")\n{config}')
    libraries = os.pathsep.join(
        map(str, [*base.glob("lib/*-linux-gnu"), *base.parent.glob("lib/*-linux-gnu")])
    )
    environment = os.environ | {"LD_LIBRARY_PATH": libraries, "TZ": "UTC"}
    environment.pop("NOTIFY_SOCKET", None)
    command = [found, "-n", "-iNONE", "-f", path, "-M", omkafka[0].parent]

    def listens():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    with Process(command, folder / "rsyslog.log", env=environment) as process:
        with first_start("rsyslog"):
            process.wait_until(listens, "rsyslog listening")
        yield process
