"""One fault run for the command line: prints times and broken promises, and keeps the evidence."""

from __future__ import annotations

import shutil
import statistics
import tempfile
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from tests.e2e.kill.brokers import KillableBroker, KillableCluster
from tests.e2e.kill.history import History
from tests.e2e.kill.rounds import kill_again_and_again

PRINTED_MAX: Final = 20


def run(
    new_broker: Callable[[Path], KillableBroker], history: History, *, seed: int, **options: Any
) -> list[str]:
    """As `run_on`, in a temporary folder that is kept if a promise was broken."""
    folder = Path(tempfile.mkdtemp(prefix="flowlog-kill-"))
    broken = run_on(new_broker(folder), history, seed=seed, **options)
    if broken:
        print(f"the brokers' files and logs are kept in {folder}")
    else:
        shutil.rmtree(folder)
    return broken


def run_on(broker: KillableBroker, history: History, *, seed: int, **options: Any) -> list[str]:
    """The promises that were broken. `options`: those of `kill_again_and_again`."""
    print(f"seed {seed}", flush=True)
    try:
        broker.start()
        broken = kill_again_and_again(broker, seed=seed, history=history, **options)
    except Exception:
        broken = [traceback.format_exc(), *history.complaints]
    finally:
        broker.stop()
    if isinstance(broker, KillableCluster):
        broken += broker.crashes()
        for (fault, what), times_s in broker.scene.times_s.items():
            print(f"{fault}, {what}: {_summary(times_s)}")
    if history.waits_s:
        print(f"librdkafka's longest wait in a round: {_summary(history.waits_s)}")
    for promise in broken[:PRINTED_MAX]:
        print(promise)
    print(f"{len(history.waits_s)} rounds, {len(broken)} promises broken", flush=True)
    return broken


def _summary(times_s: Sequence[float]) -> str:
    return (
        f"median {statistics.median(times_s):.3g} s, longest {max(times_s):.3g} s of {len(times_s)}"
    )
