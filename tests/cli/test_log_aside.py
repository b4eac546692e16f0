"""`flowlog log aside`, and the way from a loss in a real cluster back to its topic."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from flowlog.broker.storage.log_manager import LogManager
from flowlog.records.batch import Codec
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.testing.cluster_process import ClusterProcess
from tests.waiting import wait_until

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """It has the offsets 1 to 3. The last one is in an open transaction."""
    logs = LogManager.open([tmp_path / "my data"])
    log = logs.create("clicks", UUID(int=7), 2)
    records = [Record(b"k", b"\xff", (("h", b"1"),), 5), Record(b"k", None, (), 6)]
    for batch in (
        build_batch([Record(None, b"served", (), 4)]),
        build_batch(records, codec=Codec.GZIP),
        build_batch(
            records[1:], producer_id=1, producer_epoch=0, base_sequence=0, is_transactional=True
        ),
    ):
        log.append_as_leader(batch, leader_epoch=0, now_ms=1)
    log.checkpointed_high_watermark = 2
    log.truncate_to(1, logs.keeper(log, is_reported=True))
    [aside] = logs.aside()
    logs.close()
    return Path(aside.path)


def test_list_shows_the_offsets_and_verify_accepts_the_folder(run: Run, folder: Path) -> None:
    code, out, _ = run("log", "aside", "list", str(folder.parent), "-o", "json")
    assert code == 0
    assert [list(row.values()) for row in json.loads(out)] == [
        ["clicks", 2, 1, 3, 2, "lost", str(folder)]
    ]
    assert run("log", "verify", str(folder.parent))[0] == 0


def test_export_prints_what_consume_would_and_says_what_is_unsure(run: Run, folder: Path) -> None:
    code, out, err = run("log", "aside", "export", str(folder))
    common = {"topic": "clicks", "partition": 2, "key": "k"}
    headers = [{"name": "h", "value": "1"}]
    assert code == 0
    assert list(map(json.loads, out.splitlines())) == [
        {**common, "offset": 1, "timestamp_ms": 5, "value_base64": "/w==", "headers": headers},
        {**common, "offset": 2, "timestamp_ms": 6, "value": None, "headers": []},
    ]
    assert "the last 1 may not have been acknowledged" in err
    assert "left out 1 record of transactions whose outcome is not here" in err
    assert len(run("log", "aside", "export", str(folder), "--undecided")[1].splitlines()) == 3


def test_discard_needs_execute_and_takes_only_such_folders(run: Run, folder: Path) -> None:
    served = folder.with_name(folder.name.partition(".")[0])
    for wrong in (served, folder.parent, folder.with_name(f"{served.name}.1-aside")):
        code, _, err = run("log", "aside", "discard", str(folder), str(wrong), "--execute")
        assert code != 0
        assert "is not a folder with set-aside records" in err
    assert run("log", "aside", "discard", str(folder))[0] == 0
    assert folder.exists()
    assert run("log", "aside", "discard", str(folder), str(folder), "--execute")[0] == 0
    assert [path for path in folder.parent.iterdir() if path.is_dir()] == [served]
    assert "is not a data directory" in run("log", "aside", "list", str(served))[2]


@pytest.mark.e2e
@pytest.mark.thorough
def test_records_that_an_unclean_election_loses_are_reported_and_written_back(
    run: Run, tmp_path: Path
) -> None:
    with ClusterProcess(tmp_path, {"min.insync.replicas": "1"}) as cluster:

        def ask(*arguments: str, stdin: str = "") -> str:
            running = (one.bootstrap for one in cluster.brokers.values() if one.is_running)
            code, out, err = run("-b", ",".join(running), *arguments, stdin=stdin)
            assert code == 0 or arguments[1] == "health", err
            return out

        def problems() -> list[tuple[str, str]]:
            rows = json.loads(ask("cluster", "health", "-o", "json") or "[]")
            return [(row["problem"], row["subject"]) for row in rows]

        unclean = "unclean.leader.election.enable=true"
        ask("topics", "create", "t", "-p", "1", "-r", "2", "-c", unclean)
        ask("produce", "t", stdin="first\n")
        holders = [
            one for one in cluster.brokers.values() if len(list(one.data_dir.glob("*-0"))) > 1
        ]
        behind, ahead = holders
        behind.stop()
        ask("produce", "t", stdin="second\nthird\n")
        ahead.kill()
        behind.start()
        ask("produce", "t", stdin="fourth\n")
        ahead.start()
        wait_until(lambda: problems() == [("set-aside", "t-0")], what="the report")
        [folder] = map(str, ahead.data_dir.glob("*-aside"))
        assert f"flowlog log aside export {folder}" in ask("cluster", "health", "-o", "json")
        exported = run("log", "aside", "export", folder)[1]
        ask("produce", "t", "-p", "0", "--format", "jsonl", stdin=exported)
        assert run("log", "aside", "discard", folder, "--execute")[0] == 0
        wait_until(lambda: not problems(), what="health")
        read = ask("consume", "t", "--from", "start", "-n", "4")
        assert read.split() == ["first", "fourth", "second", "third"]
