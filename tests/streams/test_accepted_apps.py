"""Drawing another app for a refused one must not hide that flowlog refuses too many."""

from tests.streams.accepted_apps import accepted_app


def test_most_random_apps_are_accepted():
    assert sum(accepted_app(seed).seed == seed for seed in range(40)) >= 32
