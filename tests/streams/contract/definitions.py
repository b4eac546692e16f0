"""What an app of the contract stores about itself, as JSON. Rewording any of it would stop users' apps.

`definitions.json` was written by release 0.3.0, its entries for gathered views by 0.5.0, and those for
a time per key by 0.6.0. To add a new case, run this with the first release that has it:

    python -m tests.streams.contract.definitions CASE...
"""

import json
import sys
from pathlib import Path

import msgspec

from flowlog.streams.topology.compile import with_stored_views
from flowlog.streams.topology.identity.definition import define
from tests.streams.contract.cases import CASES, Kit

FILE = Path(__file__).with_suffix(".json")
OF_BYTECODE = "code", "other_codes", "row_functions"
"""These differ between versions of Python."""
OF_SOURCE = "used_code", "input_code"
"""The released definitions lack these, and they stop no app; see tests/streams/edits."""
ADDED = "-unreported"
"""A view of 0.3.0 may get such a store, which begins empty; see tests/views/test_passing_failures.py."""


def plans_of(name):
    """The topologies of a case, by their names in the file: with partitioned views, and gathered ones."""
    new = Kit(CASES[name]).app.topology()
    if not new.view_plans:
        return {name: new}
    partitioned = with_stored_views(new, dict.fromkeys(new.view_plans, False))
    return {name: partitioned, f"{name}, gathered": new}


def stored_by(topology):
    definition = json.loads(msgspec.json.encode(define(topology, {})))
    stores = {
        name: {field: one for field, one in store.items() if field not in OF_BYTECODE + OF_SOURCE}
        for name, store in definition["stores"].items()
        if ADDED not in name
    }
    return {
        "state id": definition["id"].partition(".")[0],
        "topics": sorted(one.name for one in topology.internal_topics if ADDED not in one.name),
        "inputs": definition["inputs"],
        **{f"store {name}": one for name, one in stores.items()},
    }


def read():
    return json.loads(FILE.read_text())


if __name__ == "__main__":
    plans = (plan for name in sys.argv[1:] for plan in plans_of(name).items())
    cases = {name: stored_by(topology) for name, topology in plans} | read()
    blocks = (
        f"{json.dumps(name)}: {{\n"
        + ",\n".join(f"  {json.dumps(part)}: {json.dumps(one)}" for part, one in parts.items())
        + "\n}"
        for name, parts in sorted(cases.items())
    )
    FILE.write_text("{\n" + ",\n".join(blocks) + "\n}\n")
