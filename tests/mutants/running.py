"""Runs collected tests in forked processes: everything is imported once, a planted bug dies with it.

Each child tells its progress through a pipe, line by line, so that the parent can end it: one test
may hang, and all together may take too long.
"""

from __future__ import annotations

import gc
import json
import os
import select
import shutil
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path
from types import CodeType, FrameType, FunctionType
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

ROOT: Final = Path(__file__).parents[2]
RECORDED_CALLS: Final = 1_000_000
"""Of one test; what has not been called by then is not known to be its business."""
PRODUCT: Final = f"{ROOT / 'flowlog'}{os.sep}"

Row = dict[str, Any]


def live_functions() -> dict[tuple[str, str, int], list[FunctionType]]:
    """All functions of the product there are, by file, qualified name and line."""
    found: dict[tuple[str, str, int], list[FunctionType]] = {}
    gc.unfreeze()  # Frozen objects are not listed.
    for value in gc.get_objects():
        if type(value) is FunctionType and value.__code__.co_filename.startswith(PRODUCT):
            code = value.__code__
            key = (code.co_filename, code.co_qualname, code.co_firstlineno)
            found.setdefault(key, []).append(value)
    return found


def functions_called() -> set[tuple[str, str]]:
    """File and qualified name of the product's functions that are called from now on.

    Until `sys.setprofile(None)`.
    """
    called: set[tuple[str, str]] = set()

    def note(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(PRODUCT):
            called.add((frame.f_code.co_filename, frame.f_code.co_qualname))

    sys.setprofile(note)
    return called


def run_forked(
    items: Sequence[pytest.Item],
    *,
    prepare: Callable[[], None] = lambda: None,
    records_functions: bool = False,
    stops_at_failure: bool = True,
    test_limit_s: Callable[[pytest.Item], float],
    limit_s: float,
) -> Iterator[Row]:
    """One row for each test that ended: `test`, `seconds`, `is_good`, and `functions` if recorded.

    The last row may have `end`: "hung", "out of time" or "died", with the test at hand.

    Args:
        test_limit_s: how long a test may take.
        limit_s: how much of the processor's time all may take: others may be busy, too.
    """
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(reading)
        _run_child(items, writing, prepare, records_functions, stops_at_failure)
    os.setpgid(pid, pid)
    os.close(writing)
    base = items[0].config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
    try:
        yield from _follow(items, reading, test_limit_s, limit_s)
    finally:
        os.close(reading)
        os.killpg(pid, signal.SIGKILL)  # and the processes that its tests have started
        os.waitpid(pid, 0)
        for left in base.iterdir():
            shutil.rmtree(left, ignore_errors=True)


def _follow(
    items: Sequence[pytest.Item],
    reading: int,
    test_limit_s: Callable[[pytest.Item], float],
    limit_s: float,
) -> Iterator[Row]:
    """Read the child's rows, and end with the reason if it has to be stopped."""
    buffer, spent_s = b"", 0.0
    for item in items:
        if spent_s > limit_s:
            yield {"test": item.nodeid, "end": "out of time"}
            return
        end_s = time.monotonic() + test_limit_s(item)
        while b"\n" not in buffer:
            if not select.select([reading], [], [], max(0.0, end_s - time.monotonic()))[0]:
                yield {"test": item.nodeid, "end": "hung"}
                return
            data = os.read(reading, 1 << 20)
            if not data:
                yield {"test": item.nodeid, "end": "died"}
                return
            buffer += data
        line, _, buffer = buffer.partition(b"\n")
        row = json.loads(line)
        spent_s += row["seconds"]
        yield row


def _run_child(
    items: Sequence[pytest.Item],
    writing: int,
    prepare: Callable[[], None],
    records_functions: bool,
    stops_at_failure: bool,
) -> None:
    """Never returns."""
    os.setpgid(0, 0)
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(nothing, descriptor)

    def tell(row: Row) -> None:
        data = json.dumps(row).encode() + b"\n"
        while data:
            data = data[os.write(writing, data) :]

    try:
        prepare()
        for item, following in zip(items, [*items[1:], None], strict=True):
            row = _run_test(item, following, records_functions)
            tell(row)
            if stops_at_failure and not row["is_good"]:
                break
    finally:
        os._exit(0)


def _run_test(item: pytest.Item, following: pytest.Item | None, records_functions: bool) -> Row:
    codes: set[CodeType] = set()
    calls = count()

    def note(frame: FrameType, event: str, argument: object) -> None:
        codes.add(frame.f_code)
        if next(calls) > RECORDED_CALLS:
            sys.settrace(None)

    item.repr_failure = lambda *_, **__: "failed"  # type: ignore[method-assign]  # nobody reads it
    started_s = time.process_time()
    if records_functions:
        threading.settrace(note)
        sys.settrace(note)
    try:
        reports = runtestprotocol(item, log=False, nextitem=following)
    finally:
        sys.settrace(None)
    row: Row = {
        "test": item.nodeid,
        "seconds": round(time.process_time() - started_s, 3),
        "is_good": not any(report.failed for report in reports),
        "is_run": any(report.when == "call" and report.passed for report in reports),
    }
    if records_functions:
        ours = [code for code in codes if code.co_filename.startswith(PRODUCT)]
        row["functions"] = sorted({code.co_qualname.split(".<locals>")[0] for code in ours})
    return row
