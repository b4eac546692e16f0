"""Each recipe gives the rows of its query, however the records arrive at failing workers."""

import pytest

from flowlog.streams.losses import noted_losses
from tests.docs import recipes as cookbook
from tests.streams.arrivals import WAYS, arranged, play

SECTIONS = list(dict.fromkeys(recipe.section for recipe in cookbook.RECIPES.values()))


@pytest.fixture
def check(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)

    def compare(recipes, way, partitions, seed):
        page, losses = cookbook.load(cookbook.program(recipes), monkeypatch), noted_losses()
        records = arranged(cookbook.some_records(page, seed), way, seed, cookbook.GRACE_MS)
        found = play(
            page.app,
            records + cookbook.last_records(page),
            is_backlog=way == "backlog",
            partitions=partitions,
            seed=seed,
        )
        for output in (name for one in recipes if one.has_sink for name in one.queries):
            found[f"topic {output}"] = cookbook.rows_in_sink(tmp_path, output)
        for output, wanted in cookbook.batch_answers(recipes, records).items():
            rows = cookbook.counted(found.get(f"topic {output}", []))
            assert (output, rows - wanted, wanted - rows) == (output, {}, {})
            assert wanted or seed >= len(WAYS) * 2, f"the records give {output} no rows"
        assert noted_losses() == losses

    return compare


def all_ways(test):
    """Each combination has its own records and faults."""
    ways = [(way, partitions) for way in WAYS for partitions in (1, 4)]
    cases = [(*one, number) for number, one in enumerate(ways)]
    return pytest.mark.parametrize(("way", "partitions", "seed"), cases)(test)


@pytest.mark.thorough
@all_ways
@pytest.mark.parametrize(
    "more", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (10, 20, 30))]
)
@pytest.mark.parametrize("section", SECTIONS)
def test_the_recipes_of_a_section_in_one_app(check, section, way, partitions, seed, more):
    recipes = [one for one in cookbook.RECIPES.values() if one.section == section]
    check(recipes, way, partitions, seed + more)


@pytest.mark.slow
@all_ways
@pytest.mark.parametrize("title", cookbook.RECIPES)
def test_a_recipe_alone(check, title, way, partitions, seed):
    check([cookbook.RECIPES[title]], way, partitions, seed + 100)
