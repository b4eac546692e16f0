"""`python -m benchmarks.streams.instructions [JOB...]`: a worker's instructions per event.

It shows differences far below the noise of a clock. Each job works through a fixed backlog in
memory, under valgrind's callgrind, and only that work is counted. So neither a client nor RocksDB
is in the figure. To compare with other code, run it there too. Needs Linux and valgrind.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import flowlog as fl
from benchmarks.streams.programs import flowlog_jobs
from benchmarks.streams.programs.model import Bid

EVENT_COUNT: Final = 10_000
_WARM_UP_COUNT: Final = 500
_AUCTION_COUNT: Final = 200


def joins(app: fl.App, bids: flowlog_jobs.Bids, target: str) -> None:
    """Each bid with its auction's reserve, and with its auction's last second of visits."""

    @app.join(bids, app.table(app.topic("reserves", value=int)), to=target)
    def margin(bid: Bid, reserve: int) -> int:
        return bid.price - reserve

    @app.join(bids, app.topic("visits", value=int), within="1s", how="left", to="visited")
    def visited(bid: Bid, visit: int | None) -> int:
        return bid.price


def view(app: fl.App, bids: flowlog_jobs.Bids, target: str) -> None:
    """The bids of each channel that are the highest of their auction."""
    sql = """
        SELECT channel, count(*) AS leads FROM bids
        JOIN (SELECT auction, max(price) AS price FROM bids GROUP BY auction) USING (auction, price)
        GROUP BY channel
    """
    app.view("leads", sql, keep_streams=True)


JOBS: Final = {
    "counts": flowlog_jobs.restore,
    "windows": flowlog_jobs.q5,
    "sessions": flowlog_jobs.q11,
    "joins": joins,
    "view": view,
}


def _send(test: fl.TestDriver, job: str, numbers: range) -> None:
    rng = random.Random(numbers.start)
    for number in numbers:
        auction = rng.randrange(_AUCTION_COUNT)
        time_ms = number * 10
        bid = Bid(auction, rng.randrange(1000), rng.randrange(10**6), "web", "", time_ms, "")
        if job == "joins" and number % 5 == 0:
            test.send("reserves", number, key=str(auction), timestamp=time_ms)
            test.send("visits", number, key=str(auction), timestamp=time_ms)
        test.send("bids", bid, key=str(auction), timestamp=time_ms)


def _count(state: str) -> None:
    command = ["callgrind_control", f"--instr={state}", str(os.getpid())]
    subprocess.run(command, check=True, capture_output=True)


def _work(job: str) -> None:
    app = fl.App("counted")
    JOBS[job](app, app.topic("bids", value=Bid, ts="date_time"), "results")
    with app.test() as test:
        with test.backlog():
            _send(test, job, range(_WARM_UP_COUNT))
        with test.backlog():
            _send(test, job, range(_WARM_UP_COUNT, _WARM_UP_COUNT + EVENT_COUNT))
            _count("on")
        _count("off")


def instructions_per_event(job: str) -> float:
    with tempfile.TemporaryDirectory() as folder:
        counts = Path(folder, "counts")
        command = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no"]
        command += [f"--callgrind-out-file={counts}", sys.executable, "-m", __spec__.name]
        environment = os.environ | {"PYTHONHASHSEED": "0"}
        subprocess.run([*command, "--work", job], check=True, env=environment)
        [total] = re.findall(r"^totals: (\d+)", counts.read_text(), re.MULTILINE)
    return int(total) / EVENT_COUNT


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", choices=list(JOBS))
    parser.add_argument("--work", choices=list(JOBS), help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.work:
        _work(arguments.work)
        return
    for job in arguments.jobs or JOBS:
        print(f"{job:10}{instructions_per_event(job):10,.0f} instructions per event", flush=True)


if __name__ == "__main__":
    main()
