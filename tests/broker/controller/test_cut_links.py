"""Which broker the controller fences for a cut link, and when it fences none."""

from types import SimpleNamespace as Row

import pytest

from flowlog.broker.controller.cut_links import CUT_MS, CutLinks
from flowlog.broker.controller.image import PartitionImage

NODES = 1, 2, 3, 4


def image_of(replicas=(1, 2, 3), isr=None, fenced=()):
    partition = PartitionImage(0, replicas, isr or replicas, replicas[0], 0, 0)
    return Row(
        brokers={node: Row(node_id=node, is_fenced=node in fenced) for node in NODES},
        topics={"t": Row(name="t", partitions=[partition])},
        features={},
        overrides=lambda *_: {"min.insync.replicas": "2"},
    )


def chosen(reports, image=None, *, away=(), after_ms=CUT_MS):
    links = CutLinks(lambda node, _: node not in away)
    for now_ms in 0, after_ms:
        for node, silent in reports.items():
            links.note(node, silent, now_ms)
    return links.broker_to_fence(image or image_of(), after_ms, controller_id=1)


@pytest.mark.parametrize(
    ("reports", "image", "node_id"),
    [
        ({2: [3], 3: [2]}, image_of(), 3),
        ({2: [3]}, image_of(), 3),
        ({3: [2], 4: [2]}, image_of(), 2),
        ({2: [1]}, image_of(), 2),
        ({2: [3]}, image_of(fenced=[2]), 2),
        ({2: [3]}, image_of((3, 1, 2), isr=(3,)), 2),
        ({2: [], 3: []}, image_of(), None),
        ({2: [3], 4: [1]}, image_of(), None),
        ({2: [3]}, image_of(fenced=[4]), None),
        ({2: [3]}, image_of((2, 3)), None),
    ],
    ids=[
        *("both ways", "one way", "cut from several", "cut from the controller"),
        *("stays fenced", "last in sync", "healthy", "separate links", "another is away"),
        "needed for writes",
    ],
)
def test_one_broker_is_fenced_if_that_ends_all_cuts_and_no_partition_needs_it(
    reports, image, node_id
):
    assert chosen(reports, image) == node_id


def test_a_short_silence_and_a_broker_that_is_down_are_no_cut_link():
    assert chosen({2: [3]}, after_ms=CUT_MS - 1) is None
    assert chosen({2: [3]}, away=[3]) is None
    assert chosen({2: [3]}, away=[2]) is None


def test_an_answer_starts_the_time_again():
    links = CutLinks(lambda *_: True)
    for now_ms, silent in (0, [3]), (1, []), (CUT_MS, [3]):
        links.note(2, silent, now_ms)
    assert links.broker_to_fence(image_of(), CUT_MS, controller_id=1) is None
    assert links.broker_to_fence(image_of(), 2 * CUT_MS, controller_id=1) == 3
