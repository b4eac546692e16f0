"""Each release has an archive, and the programs of the archives have every kind of step."""

import pytest

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import all_steps
from tests.streams.subclasses import uncovered
from tests.upgrade.golden.apps import stories
from tests.upgrade.golden.archive import ARCHIVES, FOLDER, Archive
from tests.upgrade.golden.site import Site
from tests.upgrade.releases import LAST

pytestmark = pytest.mark.thorough


def test_each_release_has_an_archive():
    """After a release, run `scripts/golden-data COMMIT`."""
    assert set(FOLDER.iterdir()) == {archive.path for archive in ARCHIVES}


def test_each_class_of_node_is_in_an_app(tmp_path):
    """Add a new kind of step to `stored/fair.py` or `stored/market.py`, for the releases that have it."""
    nodes = []
    for story in stories(Site(Archive.named(LAST), tmp_path)):
        if story.name not in ("topics", "linted", "depot"):  # These add no kind of step.
            topology = story.load()["app"].topology()
            stores = (node for _, node in topology.stores())
            nodes += *all_steps(topology), *stores, *topology.global_tables
    # The router of the league is not in its code, and a step of frames stores nothing.
    assert uncovered(Node, nodes) == {"RouterNode", "FrameNode"}
