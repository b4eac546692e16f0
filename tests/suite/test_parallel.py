"""Each test file has a process of its own, and no test or failure is lost on the way."""

import os
from pathlib import Path

import pytest

from tests.suite.small_suite import run_pytest
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough
BAD_END = """
@pytest.fixture(scope="session")
def bad_end():
    yield
    raise ValueError("a bad end")
"""
UNTIDY = """
import colorsys, logging, os, sys, tempfile, threading
from pathlib import Path

def test():
    folders = [tempfile.gettempdir(), os.environ["XDG_STATE_HOME"], os.environ["XDG_CONFIG_HOME"]]
    assert not [name for folder in folders for name in os.listdir(folder)]
    assert threading.active_count() == 1
    assert logging.getLogger("flowlog").level == logging.NOTSET
    assert not hasattr(colorsys, "changed")
    assert "CHANGED" not in os.environ

    for folder in folders:
        Path(folder, "left behind").touch()
    threading.Thread(target=threading.Event().wait).start()
    logging.getLogger("flowlog").setLevel(logging.ERROR)
    colorsys.changed = os.environ["CHANGED"] = "yes"
"""
TAKES_PORTS = """
from pathlib import Path
from flowlog.base.ports import free_ports
from flowlog.config.sections import DEFAULT_HTTP
from flowlog.testing.broker_process import BrokerProcess
from flowlog.web.server import listen
from tests.waiting import wait_until

def test(tmp_path):
    with listen(DEFAULT_HTTP) as server, BrokerProcess(tmp_path) as broker:
        ports = [server.getsockname()[1], broker.port, *free_ports(150)]
    Path(f"{__name__}.ports").write_text(" ".join(map(str, ports)))
    wait_until(lambda: len(list(Path().glob("*.ports"))) == 2)
"""
SHARED_SERVER = """
import contextlib, pathlib
from tests.suite.shared_servers import shared_server

@contextlib.contextmanager
def counted(folder, address):
    pathlib.Path("started").touch(exist_ok=False)
    yield address
    pathlib.Path("stopped").touch(exist_ok=False)

@pytest.fixture(scope="session")
def server(pytestconfig):
    with shared_server(pytestconfig, counted, "here") as address:
        yield address
"""
FAILS_ONCE = """
from pathlib import Path
from tests.suite.second_try import first_start

def once(error):
    if not Path(type(error).__name__).exists():
        Path(type(error).__name__).touch()
        raise error

def test_start():
    with first_start("A database"):
        once(OSError("no socket"))
"""


def test_each_file_is_imported_and_run_once(tmp_path):
    text = "open(__name__, 'x').close()\nclass TestIt:\n  def test(self): pass"
    done = run_pytest(tmp_path, "--processes=2", test_a=text, test_b=text, test_c=text)
    assert done.returncode == 0, done.stdout
    assert " 3 passed" in done.stdout


def test_a_file_meets_no_thread_file_log_level_or_import_of_the_one_before(tmp_path):
    done = run_pytest(tmp_path, "--processes=1", test_a=UNTIDY, test_b=UNTIDY)
    assert " 2 passed" in done.stdout, done.stdout


def test_files_share_no_port_with_each_other_or_with_the_kernels_choice(tmp_path):
    done = run_pytest(tmp_path, "--processes=2", test_a=TAKES_PORTS, test_b=TAKES_PORTS)
    assert done.returncode == 0, done.stdout
    ports = [int(port) for path in tmp_path.glob("*.ports") for port in path.read_text().split()]
    assert len(set(ports)) == 2 * 152
    assert 10_000 <= min(ports) < max(ports) < 32_768


def test_a_program_that_a_file_leaves_running_is_killed(tmp_path):
    """The program's end closes the pipe that it holds open for writing."""
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    text = "import os\ndef test(): os.system('exec > pipe; echo runs; sleep 900 &')"
    assert run_pytest(tmp_path, "--processes=1", test_a=text).returncode == 0
    with open(reader, "rb", buffering=0) as pipe:
        assert pipe.read(5) == b"runs\n"
        wait_until(lambda: pipe.read(1) == b"", "killed")


def test_a_shared_server_starts_once_and_stops_at_the_end(tmp_path):
    text = "def test(server): assert server == 'here'"
    done = run_pytest(tmp_path, "--processes=1", conftest=SHARED_SERVER, test_a=text, test_b=text)
    assert " 2 passed" in done.stdout, done.stdout
    assert Path(tmp_path, "stopped").exists()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("def test(): assert 1 == 2", "FAILED in call: test_a.py::test: assert 1 == 2"),
        ("def test(): print('hello'); 1 / 0", "-\nhello\n"),
        ("import nothing_of_this_name", "FAILED in collect: test_a.py"),
        ("import os\ndef test(): os._exit(0)", "test_a.py::test: The process ended with 0"),
        ("import os\ndef test(): os.abort()", "Fatal Python error: Aborted"),
        ("def test(bad_end): pass", "a bad end"),
    ],
    ids=["assertion", "output", "import", "exit", "crash", "last teardown"],
)
def test_a_failure_is_named_and_fails_the_run_but_not_the_next_file(tmp_path, text, said):
    files = {"conftest": BAD_END, "test_a": text, "test_b": "def test(): pass"}
    done = run_pytest(tmp_path, "--processes=1", "--second-try", **files)
    assert done.returncode == 1
    assert said in done.stdout
    assert "PASSED test_b.py::test" in done.stdout


def test_a_file_whose_server_did_not_start_runs_again_and_is_listed(tmp_path):
    done = run_pytest(tmp_path, "--processes=2", "--second-try", test_a=FAILS_ONCE)
    assert done.returncode == 0, done.stdout
    assert " 1 passed" in done.stdout
    assert "UNSTEADY test_a.py: " in done.stdout
    assert "A database did not start: no socket" in done.stdout


def test_there_is_no_second_try_unless_it_is_asked_for(tmp_path):
    assert run_pytest(tmp_path, "--processes=2", test_a=FAILS_ONCE).returncode == 1


def test_there_is_no_third_try(tmp_path):
    text = f"{FAILS_ONCE}        once(ValueError('no memory'))"
    done = run_pytest(tmp_path, "--processes=2", "--second-try", test_a=text)
    assert done.returncode == 1
    assert "no memory" in done.stdout


@pytest.mark.parametrize("error", ["AssertionError", "TimeoutError"])
def test_a_file_with_a_failure_that_could_be_a_lost_record_gets_no_second_try(tmp_path, error):
    text = f"{FAILS_ONCE}\ndef test_records(): once({error}())"
    done = run_pytest(tmp_path, "--processes=2", "--second-try", test_a=text)
    assert " 2 failed" in done.stdout, done.stdout
    assert "UNSTEADY" not in done.stdout
