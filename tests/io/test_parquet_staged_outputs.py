"""A staged output of `fl.io.parquet` shows a run's files only when it is published, also through kills."""

import itertools
import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pyarrow.parquet as pq
import pytest

import flowlog as fl
from flowlog.base.object_store.folder import FolderStore
from flowlog.streams.connectors.clearing import StagedOutputLostError
from tests.io.lake import batch_of, numbers, run_of

RUN = run_of()
OWN = [RUN.id]


class KilledError(Exception):
    pass


def values_in(path):
    files = path.rglob("*.parquet")
    return sorted(one for file in files for one in pq.ParquetFile(file).read()["value"].to_pylist())


def staged_output_files(path):
    return list(path.rglob("draft*"))


def write(opened, *batches):
    """Each list of values is a batch."""
    with opened as writer:
        for values in batches:
            writer.write(batch_of(writer.stored_offsets().get(0), [("k", one) for one in values]))
        return writer.stored_offsets()


@contextmanager
def staged_file(path, replaced_ids, *batches, run=RUN, shared=None):
    with fl.io.parquet(path).stage_output(
        run, replaced_ids, {} if shared is None else shared
    ) as staged_output:
        write(staged_output.open(run), *batches)
        yield staged_output


@pytest.mark.parametrize(("replaced_ids", "kept"), [(OWN, []), (None, [1, 2])])
def test_readers_see_the_old_files_until_the_staged_output_is_published(
    tmp_path, replaced_ids, kept
):
    write(fl.io.parquet(tmp_path).open(RUN), [1], [2])
    for is_published in False, True:
        with staged_file(tmp_path, replaced_ids, [3], [], [4], [5]) as staged_output:
            assert write(staged_output.open(RUN), [6]) == {0: 5 + len(kept)}
            assert values_in(tmp_path) == [1, 2]
            if is_published:
                staged_output.publish()
        assert not staged_output_files(tmp_path)
    assert write(fl.io.parquet(tmp_path).open(RUN), [7]) == {0: 6 + len(kept)}
    assert values_in(tmp_path) == [*kept, 3, 4, 5, 6, 7]


@pytest.mark.parametrize("old", [[[1]], []])
def test_replaced_rows_may_have_other_columns(tmp_path, old):
    write(fl.io.parquet(tmp_path).open(RUN), *old)
    with staged_file(tmp_path, OWN, ["lost"], run=run_of(str)):
        write(fl.io.parquet(tmp_path).open(RUN))
    with staged_file(tmp_path, OWN, ["new"], run=run_of(str)) as staged_output:
        staged_output.publish()
    assert values_in(tmp_path) == ["new"]
    with pytest.raises(fl.io.ConnectorError, match="other columns"):
        write(fl.io.parquet(tmp_path).open(RUN))


def test_two_sinks_replace_their_files_in_one_folder(tmp_path):
    other = run_of(sink_id="app/other/1")
    for first, second in (1, 2), (3, 4):
        ids, shared = [RUN.id, other.id], {}
        with (
            staged_file(tmp_path, ids, shared=shared) as one,
            staged_file(tmp_path, ids, [second], run=other, shared=shared) as two,
        ):
            write(one.open(RUN), [first])
            one.publish()
            two.publish()
        assert values_in(tmp_path) == [first, second]


@pytest.mark.thorough
@pytest.mark.parametrize("successor", ["worker", "run", "replacing run"])
def test_a_publish_that_is_killed_at_any_step_is_undone_or_completed(
    tmp_path, monkeypatch, successor
):
    """The first new file has the name of an old one."""
    outcomes = set()
    for number in itertools.count():
        path, steps = tmp_path / str(number), itertools.count()
        write(fl.io.parquet(path).open(RUN), [1], [2], [3])

        def dying(original, number=number, steps=steps):
            def step(*arguments, **options):
                if next(steps) >= number:
                    raise KilledError
                return original(*arguments, **options)

            return step

        try:
            with (
                monkeypatch.context() as patch,
                staged_file(path, OWN, [4], [5, 6, 7]) as staged_output,
            ):
                for name in "create", "move", "delete":
                    patch.setattr(FolderStore, name, dying(getattr(FolderStore, name)))
                staged_output.publish()
            break
        except KilledError:
            assert fl.io.parquet(path).describe_target(RUN, OWN).has_own_offsets
        if successor == "worker":
            write(fl.io.parquet(path).open(RUN), [8])
        else:
            with staged_file(path, None if successor == "run" else OWN, [8]) as staged_output:
                staged_output.publish()
            assert not staged_output_files(path)
        outcomes.add((*values_in(path), write(fl.io.parquet(path).open(RUN))[0]))
    whole = {(1, 2, 3, 8, 4), (4, 5, 6, 7, 8, 5)}
    assert outcomes == ({(8, 1)} if successor == "replacing run" else whole)


def test_a_staged_output_is_lost_to_a_later_run_of_its_app_and_to_a_worker(tmp_path):
    other_app = run_of(sink_id="other/sink/1")
    with (
        staged_file(tmp_path, OWN, [1]) as first,
        staged_file(tmp_path, None, [2], run=other_app) as other,
    ):
        with staged_file(tmp_path, OWN, [3]) as second:
            second.publish()
        with pytest.raises(StagedOutputLostError):
            first.publish()
        other.publish()
    with staged_file(tmp_path, None, [4]) as staged_output:
        write(fl.io.parquet(tmp_path).open(RUN), [5])
        with pytest.raises(StagedOutputLostError):
            staged_output.publish()
    assert values_in(tmp_path) == [2, 3, 5]


def test_a_staged_output_publishes_the_file_that_a_killed_worker_has_committed(
    tmp_path, monkeypatch
):
    with monkeypatch.context() as patch, fl.io.parquet(tmp_path).open(RUN) as writer:
        patch.setattr(FolderStore, "move", lambda *_: None)
        writer.write(numbers(None, 2))
    with staged_file(tmp_path, None, [2]) as staged_output:
        staged_output.publish()
    assert values_in(tmp_path) == [0, 1, 2]


def die_with_staged_output(path):
    with staged_file(path, OWN, [2]):
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.thorough
def test_a_killed_process_leaves_the_old_files_and_the_next_run_cleans_up(tmp_path):
    write(fl.io.parquet(tmp_path).open(RUN), [1])
    code = f"from tests.io.test_parquet_staged_outputs import *; die_with_staged_output({str(tmp_path)!r})"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == -signal.SIGKILL
    assert staged_output_files(tmp_path)
    with staged_file(tmp_path, None, run=run_of(sink_id="app/sink/2")):
        pass
    assert (values_in(tmp_path), staged_output_files(tmp_path)) == ([1], [])
