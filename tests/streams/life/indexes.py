"""Every table of the shop has an index and a ranking, which must equal a scan of the table."""

from contextlib import closing, suppress
from itertools import islice

from flowlog.streams.errors import IndexBuildingError
from flowlog.streams.queries.index_queries import ranked_rows
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Query, read_index_page, read_page
from tests.streams.life.model import BrokenRuleError


def check_stores(simulation):
    """At any moment, in each worker: an index that answers has exactly the rows of its store."""
    for session in simulation.sessions():
        for task in session.tasks.running.values():
            for node in task.sub_topology.stores:
                if node.indexes and node not in session.topology.off and task.serves(node.name):
                    with suppress(IndexBuildingError):
                        _check_store(task.stores[node.name], node)


def _check_store(store, node):
    rows = read_page(store, node, Query(node.name)).rows
    for index in _indexes_of(node):
        with closing(store.snapshot()) as snapshot:
            found = read_index_page(snapshot, node, Query(node.name, index=index.name)).rows
        _compare(node, index, found, _in_order(node, index, rows))


def check_queries(tables, topology):
    """At rest, over all workers."""
    options = ReadOptions()
    for node in (node for _, node in topology.tables() if node.indexes):
        rows = list(tables.scan(Query(node.name), options))
        for index in _indexes_of(node):
            wanted = _in_order(node, index, rows)
            if index.top:
                found = islice(ranked_rows(tables, node, index, (), None, options), index.top)
                wanted = [x for x in wanted[::-1] if x.start_ms == wanted[-1].start_ms][: index.top]
            else:
                found = tables.scan(Query(node.name, index=index.name, limit=3), options)
            _compare(node, index, found, wanted)


def _indexes_of(node):
    """Not the ranking by fields, whose table is compared with DuckDB."""
    return [one for one in node.indexes.values() if one.functions]


def _in_order(node, index, rows):
    def place(row):
        value = node.result_serde.decode(row.value)
        value = index.functions[0](value[1] if index.is_of_state else value)
        return index.per_window and row.start_ms, value, row.at

    return sorted(rows, key=place)


def _compare(node, index, *answers):
    found, wanted = ([(x.key, x.start_ms, x.value) for x in rows] for rows in answers)
    if found != wanted:
        detail = f"{index.name} of {node.name} has {found}, and not {wanted}"
        raise BrokenRuleError(1, "an index differs from its table", detail)
