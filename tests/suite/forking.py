"""A pytest plugin that forks brokers, workers and commands from a process that has imported flowlog.

A test starts `python -m flowlog` through `subprocess` as usual, and gets a child of its own, which
it can signal and wait for. Only the imports are saved.

These starts stay real: the first of a file, all in a test marked `real_starts` or with `--real-starts`, those with
unusual options or variables, those by a child process, and all on other systems than Linux.
"""

import ctypes
import inspect
import json
import os
import resource
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

PR_SET_CHILD_SUBREAPER = 36
READ_AT_START = "PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC", "OPENSSL", "SSL_", "OTEL_"
"""The prefixes of variables that the interpreter or a library reads only once."""
UNUSUAL_OPTIONS = "executable", "preexec_fn", "pass_fds", "shell", "uid", "gid", "gids"
PIPE_ENDS = "p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"
REAL_STARTS = 1
"""The fork server costs as much as two starts, and many files start only their broker."""
START_REALLY = subprocess.Popen._execute_child


def pytest_addoption(parser):
    parser.addoption("--real-starts", action="store_true", help="fork no broker, worker or command")


def pytest_configure(config):
    if sys.platform == "linux" and not config.option.real_starts:
        config.pluginmanager.register(Forker(), "forker")


@pytest.fixture(autouse=True, scope="session")
def _fork_server(pytestconfig, _own_folders):
    """Each process of tests has its own fork server, because only an ancestor can adopt a program."""
    forker = pytestconfig.pluginmanager.get_plugin("forker") or Forker()
    forker.pid, forker.variables = os.getpid(), dict(os.environ)
    yield
    forker.stop_server()


def is_flowlog(command):
    """Whether this is the command `flowlog`, or a child that flowlog starts with a line of code."""
    if not isinstance(command, list | tuple) or command[0] != sys.executable:
        return False
    match command[1:]:
        case ["-m", "flowlog", *_] | ["-P", "-m", "flowlog", *_]:
            return True
        case ["-P", "-c", code, *_]:
            return code.startswith("from flowlog.")
    return False


def start_variables(variables):
    return {name: text for name, text in variables.items() if name.startswith(READ_AT_START)}


def own_umask():
    """The mask of this process. `os.umask` would change it for a moment, also for other threads."""
    return int(Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0], 8)


@contextmanager
def adopting_orphans():
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0, "run the tests with --real-starts"
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class Forker:
    def __init__(self):
        self.pid = self.variables = None
        self.start_count = 0
        self.lock = threading.Lock()
        self.server = self.link = None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        def start(process, *arguments):
            options = inspect.signature(START_REALLY).bind(process, *arguments).arguments
            if self.can_fork(options) and self.is_worth_it():
                process.pid = self.fork(options)
                process._child_created = True
                process._close_pipe_fds(*(options[name] for name in PIPE_ENDS))
            else:
                START_REALLY(process, *arguments)

        with pytest.MonkeyPatch.context() as patch:
            if not item.get_closest_marker("real_starts"):
                patch.setattr(subprocess.Popen, "_execute_child", start)
            return (yield)

    def can_fork(self, options):
        variables = os.environ if options["env"] is None else options["env"]
        return (
            os.getpid() == self.pid
            and is_flowlog(options["args"])
            and not any(options[name] for name in UNUSUAL_OPTIONS)
            and options["umask"] == options["process_group"] == -1
            and start_variables(variables) == start_variables(self.variables)
        )

    def is_worth_it(self):
        self.start_count += 1
        return self.start_count > REAL_STARTS

    def fork(self, options):
        """Start the program, and return its process id."""
        variables = os.environ if options["env"] is None else options["env"]
        request = {
            "arguments": options["args"][1:],
            "folder": os.path.abspath(options["cwd"] or "."),
            "variables": dict(variables),
            "new_session": options["start_new_session"],
            "umask": own_umask(),
            "open_files": resource.getrlimit(resource.RLIMIT_NOFILE),
        }
        message = json.dumps(request, default=os.fsdecode).encode()
        given = options["p2cread"], options["c2pwrite"], options["errwrite"]
        streams = [own if stream == -1 else stream for own, stream in enumerate(given)]
        with self.lock:
            try:
                if self.server is None:
                    self.start_server()
                with adopting_orphans():
                    socket.send_fds(self.link, [message], streams)
                    return int(self.link.recv(32))
            except BaseException:
                self.stop_server()  # The next request must not get the answer to this one.
                raise

    def start_server(self):
        self.link, their_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self.link.setblocking(True)  # A test may have set a default timeout for sockets.
        their_end.setblocking(True)
        program = Path(__file__).with_name("fork_server.py")
        with their_end:
            self.server = subprocess.Popen(
                [sys.executable, "-P", program, str(their_end.fileno())],
                stdin=subprocess.DEVNULL,
                env=self.variables,
                pass_fds=[their_end.fileno()],
            )
        assert self.link.recv(32) == b"ready", "the fork server did not start"

    def stop_server(self):
        if self.server is not None:
            self.link.close()
            self.server.kill()
            self.server.wait()
            self.server = None
