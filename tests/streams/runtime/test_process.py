"""A signal always stops a worker. A child that a step forks keeps nothing of the worker's."""

import subprocess
import sys

import pytest

from tests.waiting import stretched

PROGRAM = """
import gc, multiprocessing, os, signal, socket, sys, warnings
import flowlog as fl

warnings.simplefilter("ignore")  # of a fork beside threads
app = fl.App("forks")
numbers = app.topic("numbers", value=int)
plain = gc.get_threshold(), signal.SIG_DFL, signal.default_int_handler, set(), 0

def listeners():
    count = 0
    for one in [one for one in gc.get_objects() if isinstance(one, socket.socket)]:
        count += one.fileno() >= 0 and one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
    return count

def is_plain(_):
    gc.unfreeze()
    handlers = map(signal.getsignal, (signal.SIGTERM, signal.SIGINT))
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    return (gc.get_threshold(), *handlers, blocked, listeners()) == plain

@app.stream(numbers)
def fork(number: int) -> None:
    context = multiprocessing.get_context("fork")
    with context.Pool(2) as pool:
        assert pool.map(is_plain, range(2)) == [True, True]
    for _ in range(20):
        child = context.Process(target=signal.pause)
        child.start()
        child.terminate()
        child.join()
    os.kill(os.getpid(), signal.SIGTERM)

app.run(sys.argv[1], http="127.0.0.1:0")
"""


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_step_can_use_multiprocessing(flowlog_broker, tmp_path) -> None:
    bootstrap = flowlog_broker.bootstrap
    command = [sys.executable, "-m", "flowlog", "-b", bootstrap]
    subprocess.run([*command, "topics", "create", "numbers"], check=True, capture_output=True)
    subprocess.run([*command, "produce", "numbers"], input=b"1\n", check=True, capture_output=True)
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, bootstrap],
        cwd=tmp_path,
        capture_output=True,
        timeout=stretched(120),
    )
    assert done.returncode == 0, done.stderr.decode()


SIGNAL_AT_EACH_CALL = """
import itertools, signal, sys
from flowlog.base.own_process import stop_event

def signal_at(calls_left):
    def count(*_):
        if next(calls_left, None) == 0:
            signal.raise_signal(signal.SIGTERM)
    return count

for call in itertools.count():
    with stop_event() as stop:
        sys.setprofile(signal_at(iter(range(call, -1, -1))))
        stop.wait(0.001)
        sys.setprofile(None)
    if not stop.is_set():
        break
print(call)
"""


def test_a_signal_at_any_moment_of_a_wait_sets_the_event() -> None:
    command = [sys.executable, "-c", SIGNAL_AT_EACH_CALL]
    assert int(subprocess.check_output(command, timeout=stretched(60))) > 2


SIGNAL_IN_ANOTHER_THREAD = """
import signal, threading
from flowlog.base.own_process import stop_event

with stop_event() as stop:
    threading.Timer(0.1, signal.raise_signal, [signal.SIGTERM]).start()
    print(stop.wait())
"""


def test_a_wait_without_a_limit_notices_a_signal_that_another_thread_got() -> None:
    command = [sys.executable, "-c", SIGNAL_IN_ANOTHER_THREAD]
    assert subprocess.check_output(command, timeout=stretched(60)) == b"True\n"
