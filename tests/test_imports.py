"""Imports have no circle, and a program loads only what it uses."""

from __future__ import annotations

import subprocess
import sys

import grimp


def test_no_imports_go_round_in_circles() -> None:
    graph = grimp.build_graph("flowlog", exclude_type_checking_imports=True)
    # Between the files and subfolders of each folder, and then between all modules.
    folders = [module for module in graph.modules if graph.find_children(module)]
    assert {one: found for one in folders if (found := graph.nominate_cycle_breakers(one))} == {}
    left = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    while free := [module for module, imported in left.items() if not imported & left.keys()]:
        for module in free:
            del left[module]

    assert not left, f"these import each other, or others that do: {sorted(left)}"


NOT_FOR_DECLARING = {
    *("anyio", "asyncio", "confluent_kafka", "rocksdict", "starlette", "uvicorn", "click", "rich"),
    *("cronsim", "datasketch", "numpy", "pydantic", "cloudpickle", "opentelemetry"),
    *("prometheus_client", "cryptography", "ssl"),
    *("flowlog.broker", "flowlog.client", "flowlog.web", "flowlog.testing"),
    "flowlog.streams.connection.connection",
    "flowlog.streams.stored.dead_letters",
    "flowlog.streams.progress.task_progress",
    "flowlog.streams.runtime.tasks.task",
}


def loaded_by(code: str) -> set[str]:
    program = f"import sys; {code}; print(*sys.modules)"
    return set(subprocess.check_output([sys.executable, "-c", program], text=True).split())


def test_importing_flowlog_loads_no_part_of_it() -> None:
    loaded = loaded_by("import flowlog")
    assert {name for name in loaded if name.startswith("flowlog")} == {"flowlog"}
    assert not loaded & NOT_FOR_DECLARING


def test_declaring_an_app_loads_neither_the_runtime_nor_a_client() -> None:
    loaded = loaded_by("import flowlog as fl; fl.App('a').topic('t', value=int).count(name='n')")
    assert not loaded & NOT_FOR_DECLARING
