"""The sorted store equals a dictionary, whatever its cache holds."""

import random
from collections import OrderedDict

import pytest

from flowlog.streams.operators.changing_rows.sorted_rows import SortedRows, list_of, read_entry
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition


def commit(lists, store, between=lambda: None):
    changes = lists.flush().changes
    between()  # Async calls may end between a flush and its write.
    store.write(changes, StorePosition())
    lists.written(0)


@pytest.mark.parametrize("seed", range(30))
def test_random_reads_and_writes_through_commits_evictions_and_restarts(seed):
    rng, store = random.Random(seed), MemoryStore()
    cache_entries, name_count = rng.choice([0, 5, 60, 400, 10_000]), rng.choice([3, 90])
    lists = SortedRows(store, cache_entries)
    model = {list_of(b"%d" % key): {} for key in range(rng.choice([1, 6]))}

    def act():
        prefix, counts = rng.choice([*model.items()])
        name, limit = bytes([rng.randrange(name_count)]), rng.choice([1, 2, 17, 100])
        match rng.randrange(8):
            case 0:
                found = lists.first(prefix, limit)
                assert [(x, one.count) for x, one in found] == sorted(counts.items())[:limit]
            case 1:
                wanted = [item for item in sorted(counts.items()) if item[0] >= name][:limit]
                assert [(x, one.count) for x, one in lists.page(prefix, name, limit)] == wanted
            case _:
                weight, before = rng.choice([1, 1, -1, -2]), counts.pop(name, 0)
                assert lists.add(prefix, name, weight, 0) == before
                if before + weight > 0:
                    counts[name] = before + weight

    for _ in range(25):
        for _ in range(rng.choice([1, 10, 150])):
            act()
        if rng.random() < 0.2:
            commit(lists, store, act)
        commit(lists, store)
        stored = {at: read_entry(value).count for at, value in store.scan(b"", None)}
        assert stored == {x + name: n for x, counts in model.items() for name, n in counts.items()}
        heads = lists._heads.values()
        assert lists.cached_count() == sum(1 + len(head.names) for head in heads) <= cache_entries
        if rng.random() < 0.1:
            lists = SortedRows(store, cache_entries)


def test_a_store_that_began_empty_is_not_read_and_forgets_its_empty_lists():
    store = MemoryStore()
    lists = SortedRows(store)
    store.get = store.scan = None
    for weight in 1, -1:
        for key in range(50):
            lists.add(list_of(b"%d" % key), b"row", weight, 0)
            assert len(lists.first(list_of(b"%d" % key), 5)) == max(0, weight)
        commit(lists, store)
    assert lists.cached_count() == 0


def test_reads_beside_many_unwritten_lists_do_not_pass_those_again_and_again():
    class Heads(OrderedDict):
        visit_count = 0

        def popitem(self, last=True):
            self.visit_count += 1
            return super().popitem(last)

    store = MemoryStore()
    earlier = SortedRows(store, 0)
    earlier.add(list_of(b"earlier"), b"", 1, 0)
    commit(earlier, store)
    lists = SortedRows(store, 50)
    lists._heads = Heads()
    for number in range(2_000):
        lists.first(prefix := list_of(b"%d" % number), 1)
        if number % 2:
            lists.add(prefix, b"a", 1, 0)
    assert lists._heads.visit_count < 10 * 2_000
    commit(lists, store)
    assert lists.cached_count() <= 50
