"""Follow the operating guides on one secured cluster under load, and check it after each step."""

import argparse
import shutil
import signal
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.drill.checks import check_everything
from tests.drill.deployment import DrillDeployment
from tests.drill.shell import report
from tests.drill.steps import STEPS, install
from tests.upgrade.releases import LAST, TREE


def drill(folder, names):
    steps = {"install": install} | {n: STEPS[n] for n in STEPS if n in names}
    with ExitStack() as stack:
        deployment = DrillDeployment(folder, LAST if "upgrade" in names else TREE, stack)
        for name, step in steps.items():
            report(name)
            try:
                step(deployment)
                check_everything(deployment)
            except BaseException as error:
                print(deployment.shell.last_output(), flush=True)
                error.add_note(f"in the step {name!r}; all logs and data are in {folder}")
                raise


def main():
    parser = argparse.ArgumentParser(prog="scripts/drill", description=__doc__)
    parser.add_argument(
        "steps",
        nargs="*",
        default=list(STEPS),
        help=f"some of these, which run in this order: {', '.join(STEPS)}."
        " The cluster begins on the last release if upgrade is among them, else on the working tree",
    )
    parser.add_argument("--keep", action="store_true", help="keep the logs of a drill that passes")
    arguments = parser.parse_args()
    if unknown := set(arguments.steps) - set(STEPS):
        parser.error(f"there is no step {min(unknown)}")
    if ("add" in arguments.steps) != ("remove" in arguments.steps):
        parser.error("add and remove run only together")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers must end too.
    folder, began_s = Path(tempfile.mkdtemp(prefix="flowlog-drill-")), time.monotonic()
    report(f"in {folder}")
    drill(folder, arguments.steps)
    report(f"the drill has passed in {time.monotonic() - began_s:.0f} s")
    if not arguments.keep:
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
