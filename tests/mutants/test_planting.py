"""What is planted, and that a change keeps its name when its code moves."""

from __future__ import annotations

import gc
from pathlib import Path

from flowlog.records.builder import build_batch
from tests.mutants.planting import Module
from tests.mutants.running import live_functions

BEFORE = '''
class Counter:
    """Counts."""

    def add(self, more: int = 1) -> None:
        """Add some."""
        assert more < 100, "too many"
        log.info("adding %d", more + 1)
        if more <= 0:
            raise ValueError(f"{more + 1} is nothing")
        self.count += more
'''


def changes(path: Path, source: str) -> dict[str, str]:
    """What each change is called, and the function with it."""
    path.write_text(source)
    module = Module(path)
    found = {}
    for change in module.changes:
        namespace: dict[str, object] = {}
        exec(compile(source, str(path), "exec"), namespace)
        function = namespace["Counter"].add  # type: ignore[attr-defined]
        function.__code__ = change.code()
        found[change.key] = _outcome(namespace)
    return found


def _outcome(namespace: dict[str, object]) -> str:
    """What the counter does with 0 and with 2."""
    outcomes = []
    for more in (0, 2):
        counter = namespace["Counter"]()  # type: ignore[operator]
        counter.count = 5
        namespace["log"] = _Log()
        try:
            counter.add(more)
        except ValueError:
            outcomes.append("refused")
        else:
            outcomes.append(str(counter.count))
    return " ".join(outcomes)


class _Log:
    def info(self, text: str, *values: object) -> None:
        pass


def test_changes_are_those_that_matter(tmp_path: Path) -> None:
    assert changes(tmp_path / "counter.py", BEFORE) == {
        "Counter.add | if more <= 0: | more <= 0 -> more < 0": "5 7",
        "Counter.add | if more <= 0: | 0 -> 1": "refused 7",
        'Counter.add | raise ValueError(f"{more + 1} is nothing") | forgotten': "5 7",
        "Counter.add | self.count += more | forgotten": "refused 5",
    }


def test_a_change_is_known_by_its_function_and_line_wherever_they_are(tmp_path: Path) -> None:
    moved = "import os\n\nLIMIT = 7\n" + BEFORE + "\n\ndef more() -> None:\n    os.sync()\n"
    known = []
    for name, source in (("counter.py", BEFORE), ("all.py", moved)):
        (tmp_path / name).write_text(source)
        known.append({change.key for change in Module(tmp_path / name).changes})
    assert known[0] < known[1]


def test_functions_are_found_although_the_suite_freezes_them() -> None:
    gc.freeze()
    assert [build_batch] in live_functions().values()
    gc.freeze()
