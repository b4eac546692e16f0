"""One side of a comparison: python -P side.py SOURCE SCHEDULE SEED...

It imports flowlog from the folder SOURCE, and the generators from this tree, although both folders
have both packages. It prints a line of JSON for each seed.
"""

import gc
import importlib
import json
import logging
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def check_imports(package, folder):
    for name, module in list(sys.modules.items()):
        path = getattr(module, "__file__", None)
        if path and name.partition(".")[0] == package:
            assert Path(path).resolve().is_relative_to(folder / package), f"{name} is {path}"


def main(source, schedule, *seeds):
    source = Path(source).resolve()
    sys.path.insert(0, str(source))
    importlib.import_module("flowlog")
    sys.path[0] = str(ROOT)
    from tests.upgrade.behaviour.observations import observe

    logging.disable()
    gc.freeze()  # Frequent collections would take a good part of the time.
    gc.set_threshold(100_000)
    for seed in seeds:
        print(json.dumps(observe(int(seed), int(schedule))), flush=True)
    check_imports("flowlog", source)
    check_imports("tests", ROOT)


if __name__ == "__main__":
    main(*sys.argv[1:])
