"""Runs a scenario in a process with its own network, mounts and process ids.

So several can run side by side, and the kernel removes all that one has made, however it ends.
Only the logs are outside.
"""

from __future__ import annotations

import faulthandler
import json
import logging
import os
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Final

from tests.e2e.hosts.outcome import Outcome
from tests.e2e.hosts.scenario import run_scenario
from tests.process import Process
from tests.waiting import stretched

LIMIT_S: Final = 150.0
"""Of each wait. A default producer alone may wait a minute, before the app gets its records."""
WAIT_COUNT: Final = 8
"""A scenario has seven waits, and must start its servers."""
ROOT: Final = Path(__file__).parents[3]
DATA: Final = Path("/run")
OWN_MACHINE: Final = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"),
    *("sh", "-c", f'mount -t tmpfs data {DATA} && ip link set lo up && exec "$@"', "sh"),
)
"""A command prefix. `ip` keeps the names of its namespaces in `/run`, and the data goes there too."""
OUTCOME: Final = "outcome.json"


def start(fault: str, logs: Path, transport: str, limit_s: float = LIMIT_S) -> Process:
    """Killing the process ends all that it has started."""
    command = [*OWN_MACHINE, sys.executable, "-m", __name__, fault, logs.resolve(), limit_s]
    variables = {**os.environ, "FLOWLOG_TRANSPORT": transport, "TMPDIR": str(DATA)}
    return Process(command, logs / "run.log", env=variables, cwd=ROOT)


def read_outcome(fault: str, logs: Path) -> Outcome:
    if not (logs / OUTCOME).exists():
        return Outcome(fault, ["the scenario did not end; see run.log"])
    return Outcome(**json.loads((logs / OUTCOME).read_text()))


def _run(fault: str, logs: Path, limit_s: float) -> None:
    assert os.getpid() == 1, "a scenario needs namespaces of its own: use `start`"
    # Some calls of the clients have no timeout.
    faulthandler.dump_traceback_later(stretched(WAIT_COUNT * limit_s), exit=True)
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    outcome = Outcome(fault)
    try:
        run_scenario(outcome, DATA, logs, limit_s)
    except Exception as error:
        logging.exception("the scenario has failed")
        outcome.problems.append(f"{type(error).__name__}: {error}")
    (logs / OUTCOME).write_text(json.dumps(asdict(outcome)))


if __name__ == "__main__":
    _run(sys.argv[1], Path(sys.argv[2]), float(sys.argv[3]))
