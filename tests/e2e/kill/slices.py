"""A slice of the fault matrix: some rounds of one fault, in its own process and network namespace."""

from __future__ import annotations

import faulthandler
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.deletions import Deleter
from tests.e2e.kill.history import History
from tests.e2e.kill.network import OWN_LOOPBACK, has_namespaces
from tests.e2e.kill.report import run_on
from tests.e2e.kill.transactions import TRANSACTORS
from tests.e2e.kill.watermarks import WatermarkReader

LIGHT_LOAD: Final = {
    "is_shared": True,
    "is_light": True,
    "workers": (*TRANSACTORS, WatermarkReader, Deleter),
}
PROPERTIES: Final = {"one-loses-power": {"durability": "replicated"}}
RESULT: Final = "result.json"
STALLED_S: Final = 240.0
SLOW_S: Final = 15.0


class Slice(NamedTuple):
    fault: str
    rounds: int
    seed: int


@dataclass(frozen=True, slots=True)
class Result:
    folder: Path
    """After a failure it holds `run.log` and the brokers' logs and files."""
    broken: list[str]
    counts: dict[str, int] = field(default_factory=dict)
    times_s: dict[str, list[float]] = field(default_factory=dict)
    elapsed_s: float = 0
    cpu_s: float = 0


def run_in_process(one: Slice) -> Result:
    folder = Path(tempfile.mkdtemp(prefix=f"flowlog-{one.fault}-"))
    prefix = OWN_LOOPBACK if has_namespaces() else ()
    command = [*prefix, sys.executable, "-u", "-m", __name__, str(folder), json.dumps(one)]
    with (folder / "run.log").open("w") as log:
        exit_code = subprocess.call(command, stdout=log, stderr=log)
    if exit_code:
        return Result(folder, [f"the harness exited with {exit_code}"])
    result = Result(folder, **json.loads((folder / RESULT).read_text()))
    slowest_s = max((one for times_s in result.times_s.values() for one in times_s), default=0)
    if slowest_s > SLOW_S:
        print(f"{one.fault}: a recovery took {slowest_s:.0f} s; its logs are in {folder}")
    elif not result.broken:
        shutil.rmtree(folder)
    return result


def _run(folder: Path, one: Slice) -> None:
    history, start_s = History(), time.monotonic()
    brokers = KillableCluster(folder, one.seed, PROPERTIES.get(one.fault), faults=[one.fault])
    threading.Thread(target=_exit_if_stalled, args=(brokers, history), daemon=True).start()
    broken = run_on(brokers, history, seed=one.seed, rounds=one.rounds, **LIGHT_LOAD)
    result = {
        "broken": broken,
        "counts": history.counts,
        "times_s": {what: times_s for (_, what), times_s in brokers.scene.times_s.items()},
        "elapsed_s": time.monotonic() - start_s,
        "cpu_s": sum(os.times()[:4]),
    }
    (folder / RESULT).write_text(json.dumps(result))


def _exit_if_stalled(brokers: KillableCluster, history: History) -> None:
    """Some client calls have no timeout, and must not hold up the whole matrix."""
    rounds = -1
    while rounds < history.counts["rounds"]:
        rounds = history.counts["rounds"]
        time.sleep(STALLED_S)
    print(f"no round ended within {STALLED_S} s", *history.complaints, sep="\n")
    faulthandler.dump_traceback()
    try:
        brokers.stop()
    finally:
        os._exit(1)


if __name__ == "__main__":
    _run(Path(sys.argv[1]), Slice(*json.loads(sys.argv[2])))
