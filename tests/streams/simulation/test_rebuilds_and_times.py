"""A rebuild emits each window once, if a step sets the times or each key has its own."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands

HOUR = 3_600_000


def line_counts(version, *, has_by=False, name="counts", **options):
    """Each value is the time at which it happened."""
    app = fl.App("logs", version=version, partitions=1)

    @app.stream(app.topic("lines", key=str, value=int))
    def parsed(line: int) -> int:
        return fl.rec(1, timestamp=line)

    lines = parsed.repartition(name="moved") if has_by else parsed
    counts = lines.count(name=name, window=fl.tumbling("1s", **options), emit="close")
    counts.to(app.topic("out", key=fl.Windowed[str], value=int))
    return app


class Lines(WorkerSimulation):
    def __init__(self, app):
        super().__init__(app, 0, faults=Faults(slows_workers=False))
        self.start_workers(1)

    def send(self, key, *times_ms):
        for time_ms in times_ms:
            self.write("lines", (key, b"%d" % time_ms, 5 * HOUR + time_ms, None, None))
        self.settle(0.25)

    def rebuild(self, app, **options):
        self.finish(self.command(commands.rebuild(self, app, **options)))
        self.settle()

    def counts(self):
        """The key, the second and the count of each emitted window."""
        records = self.cluster.read("out")
        return sorted(
            (one.key()[:1], one.timestamp()[1] // 1_000, int(one.value())) for one in records
        )


@pytest.mark.parametrize("has_by", [False, True])
def test_old_lines_count_once_across_a_rebuild(has_by):
    with closing(Lines(line_counts(1, has_by=has_by))) as lines:
        lines.send(b"a", *range(0, 5_500, 250))
        lines.rebuild(line_counts(2, has_by=has_by))
        lines.send(b"a", *range(5_500, 10_250, 250))
        lines.settle()
        assert lines.counts() == [(b"a", second, 4) for second in range(10)]


@pytest.mark.parametrize("has_by", [False, True])
def test_keys_that_are_far_apart_count_once_across_a_rebuild(has_by):
    apps = (line_counts(version, has_by=has_by, time_per_key=True) for version in (1, 2))
    with closing(Lines(next(apps))) as lines:
        lines.send(b"b", *range(HOUR, HOUR + 1_500, 500))
        lines.send(b"a", *range(0, 1_500, 500))
        lines.rebuild(next(apps))
        lines.send(b"b", HOUR + 1_500, HOUR + 2_000)
        lines.send(b"a", 1_500, 2_000)
        lines.settle()
        seconds = (b"a", 0), (b"a", 1), (b"b", 3_600), (b"b", 3_601)
        assert lines.counts() == [(*window, 2) for window in seconds]


def test_a_rebuild_switches_the_option_on_under_another_name():
    with closing(Lines(line_counts(1))) as lines:
        lines.send(b"b", HOUR, HOUR + 1_000)
        lines.send(b"a", 0, 1_000, 1_100)
        assert lines.counts() == [(b"b", 3_600, 1)]
        with pytest.raises(
            StateError, match=r"the new one has .*time_per_key.*twice or never"
        ) as refusal:
            lines.rebuild(line_counts(2, time_per_key=True))
        assert "rename the step" in refusal.value.hint
        lines.rebuild(line_counts(2, name="key-counts", time_per_key=True))
        lines.send(b"a", 1_200, 2_000)
        lines.send(b"b", HOUR + 2_000)
        all_again = [(b"a", 0, 1), (b"a", 1, 3), (b"b", 3_600, 1), (b"b", 3_601, 1)]
        assert lines.counts() == sorted([(b"b", 3_600, 1), *all_again])
