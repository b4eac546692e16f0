"""Child processes, and that none of them runs a user's `queue.py`."""

import re
import signal
import threading
from pathlib import Path

import pytest

import flowlog
from flowlog.base.processes import ChildProcess, python_command, run_program
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import producing, read_committed
from tests.waiting import wait_until


def test_all_lines_have_arrived_when_a_child_is_finished():
    lines = []
    program = r"import os; os.write(1, input().encode() + b'\n\xff'); exit(3)"
    child = ChildProcess(python_command("-c", program), output=lines.append)
    child.send(b"hello\n")
    assert not child.wait_for(threading.Event())
    assert (child.finish(), child.finish(), lines) == (3, 3, ["hello", "\ufffd"])


def test_a_child_that_does_not_end_is_killed():
    command = python_command("-c", "import signal; signal.pause()")
    assert ChildProcess(command).finish(kill_after_s=0) == -signal.SIGKILL
    with pytest.raises(TimeoutError):
        run_program(command, folder=None, timeout_s=0.01)


def test_no_other_file_starts_a_process_or_opens_a_url():
    """Import contracts cannot forbid a part of asyncio, anyio, os or urllib."""
    calls = (
        r"sys\.executable|create_subprocess|anyio\.\w+_process|os\.(system|popen|fork)\(|urlopen"
    )
    files = Path(flowlog.__file__).parent.rglob("*.py")
    assert [file.name for file in files if re.search(calls, file.read_text())] == ["processes.py"]


@pytest.mark.e2e
@pytest.mark.thorough
@pytest.mark.real_starts
def test_broker_cleaner_and_workers_ignore_a_queue_module_but_find_the_app(tmp_path, monkeypatch):
    (tmp_path / "queue.py").write_text("raise SystemExit('the wrong queue')")
    (tmp_path / "steps_beside_queue.py").write_text(
        "def add(n: int, word: str) -> int: return n + 1"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    from steps_beside_queue import add

    app = flowlog.App("words", partitions=1)
    app.table(app.topic("words", value=str))(add).to("counts")
    settings = {"log.cleanup.policy": "compact", "log.cleaner.backoff.ms": "50", "log.roll.ms": "1"}
    with BrokerProcess(tmp_path / "data", settings) as broker:
        with app.start(broker.bootstrap, processes=1):
            for second, word in enumerate(["replaced", "kept", "active"], 1_780_000_000):
                with producing(broker.bootstrap) as producer:
                    producer.produce("words", word, "key", timestamp=second * 1000)
            wait_until(lambda: read_committed(broker.bootstrap, "counts"), what="a count")
        wait_until(lambda: len(read_committed(broker.bootstrap, "words")) == 2, what="compaction")
