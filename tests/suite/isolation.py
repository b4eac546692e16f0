"""A pytest plugin that gives each test process its own ports and folders.

The kernel may give the port of a stopped server to any other process. Then the server cannot start
again, or its clients reach another file's server. So a test process takes its ports from blocks
that it has claimed, below the range from which the kernel chooses.
"""

import errno
import gc
import os
import random
import shutil
import socket
import tempfile
import threading
from contextlib import ExitStack
from functools import wraps
from pathlib import Path

import pytest

from flowlog.base.ports import LOOPBACK, free_port
from flowlog.testing.broker_process import BrokerProcess

BLOCK_SIZE = 200
BLOCKS = range(10_000, 32_600, BLOCK_SIZE)
BLOCKS_MAX = 20
"""A process that has used up so many leaves the choice to the kernel, and the rest to others."""
PORT_STEP = 5
"""Some programs also listen on the ports after the one that they were given."""
REPLACED_PORTS = {0, *range(6060, 6200)}
"""Any port, and those that a console or a worker tries by default."""
BIND_REALLY = socket.socket.bind
START_REALLY = BrokerProcess.start


def claimed_ports(claims):
    """Claim one block after the other, with a UDP socket on its first port, and yield its ports."""
    for first in random.Random().sample(BLOCKS, BLOCKS_MAX):
        claim = claims.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        if binds(claim, (LOOPBACK, first)):
            yield from filter(is_free, range(first + PORT_STEP, first + BLOCK_SIZE, PORT_STEP))


class OwnPorts:
    """The ports of this process. Each is handed out once."""

    def __init__(self, claims):
        self.pid = os.getpid()
        self.lock = threading.Lock()
        self.unused = claimed_ports(claims)

    def take(self):
        with self.lock:
            return next(self.unused, 0)

    def bind(self, own_socket, address):
        """Like `socket.bind`, but with the next own port in place of one of the `REPLACED_PORTS`."""
        is_tcp = own_socket.family != socket.AF_UNIX and own_socket.type == socket.SOCK_STREAM
        if is_tcp and address[1] in REPLACED_PORTS and os.getpid() == self.pid:
            address = address[0], self.take(), *address[2:]
        BIND_REALLY(own_socket, address)


def is_free(port):
    """Without SO_REUSEADDR, a port that `free_range` has reserved counts as taken too."""
    with socket.socket() as probe:
        return binds(probe, (LOOPBACK, port))


def binds(own_socket, address):
    try:
        BIND_REALLY(own_socket, address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


@wraps(START_REALLY)
def start_on_own_port(broker):
    broker.port = broker.port or free_port()
    START_REALLY(broker)


@pytest.fixture(autouse=True, scope="session")
def _own_ports():
    with ExitStack() as claims, pytest.MonkeyPatch.context() as patch:
        ports = OwnPorts(claims)
        patch.setattr(socket.socket, "bind", lambda *arguments: ports.bind(*arguments))
        patch.setattr(BrokerProcess, "start", start_on_own_port)
        yield


@pytest.fixture(autouse=True, scope="session")
def _own_folders(tmp_path_factory):
    """Temporary files, the user's settings, and the records of `flowlog dev` and `flowlog run`."""
    tmp_path_factory.getbasetemp()  # It is chosen at its first use, and outlives the run.
    folder = Path(tempfile.mkdtemp(prefix="flowlog-"))  # A Unix socket needs a short path.
    folder.chmod(0o1777)  # Some servers run as another user.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", str(folder))
        patch.setenv("TMPDIR", str(folder))
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield
        gc.collect()  # An object that was left open now warns, in the file that has left it.
    shutil.rmtree(folder, ignore_errors=True)
