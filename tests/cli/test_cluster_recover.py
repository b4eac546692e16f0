"""`flowlog cluster recover` on the folders of a real cluster. The guide is run in tests/e2e."""

from __future__ import annotations

import dataclasses
import json
import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.controller.offline_log import RECOVERY_UNFINISHED
from flowlog.broker.embedded import Broker
from flowlog.broker.recovery import apply
from flowlog.broker.recovery.coordinator_logs import read_transactions
from flowlog.broker.recovery.plan import Plan, State, make_plan
from flowlog.broker.recovery.survey import Survey, opened, take_survey
from flowlog.broker.storage.files.file_system import FileSystem, replace_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import AppendOrigin
from flowlog.broker.transactions.records import encode_value
from flowlog.broker.transactions.transaction import TransactionState
from flowlog.cli.main import main
from flowlog.errors import FlowlogError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.waiting import DEADLINE_S
from tests.fakes.files import MemoryFiles
from tests.waiting import wait_until

Run = Callable[..., tuple[int, str, str]]


SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "4",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "4",
}


@pytest.fixture(scope="module")
def wreck(tmp_path_factory: pytest.TempPathFactory) -> ClusterProcess:
    """Four killed voters. Node 3 had stopped earlier, and has 10 of the 15 records of `all`.

    Each node has the only copy of a partition of `solo`. `paid` has an open transaction.
    """
    cluster = ClusterProcess(tmp_path_factory.mktemp("wreck"), SETTINGS, count=4)
    with cluster:
        bootstrap = cluster.brokers[4].bootstrap

        def do(line: str) -> None:
            assert main([*line.split(), "-b", bootstrap, "--timeout", "60", "-q"]) == 0

        def send(producer: Any, topic: str, partition: int, values: range) -> None:
            for value in values:
                producer.produce(topic, str(value), partition=partition)
            assert not producer.flush(DEADLINE_S)

        do("topics create all paid -p 1 -r 4")
        do("topics create solo -p 4 -r 1")
        own = {"bootstrap.servers": bootstrap, "log_level": 0, "enable.idempotence": True}
        plain = Producer(own)
        payer = Producer(own | {"transactional.id": "payer", "transaction.timeout.ms": 900_000})
        send(plain, "all", 0, range(10))
        for partition in range(4):
            send(plain, "solo", partition, range(3))
        do("groups reset readers --to end -t all -t solo --execute")
        payer.init_transactions(DEADLINE_S)
        payer.begin_transaction()
        send(payer, "paid", 0, range(1))
        assert cluster.brokers[3].stop() == 0
        send(plain, "all", 0, range(10, 15))
        do("topics create late -p 1 -r 3")
        send(plain, "late", 0, range(2))
    return cluster


@pytest.fixture
def folders(wreck: ClusterProcess, tmp_path: Path) -> dict[int, Path]:
    return {
        node: shutil.copytree(broker.data_dir, tmp_path / str(node))
        for node, broker in wreck.brokers.items()
    }


def survey(path: Path | str, files: FileSystem | None = None) -> Survey:
    with opened(files or OsFiles(), [str(path)]) as directory:
        return take_survey(directory, {}, 0)


def segments(folder: Path) -> list[bytes]:
    return [path.read_bytes() for path in sorted(folder.glob("*/*.log"))]


def rows(run: Run, broker: BrokerProcess, line: str) -> list[Any]:
    code, out, err = run(*line.split(), "-b", broker.bootstrap, "-o", "jsonl", "--timeout", "60")
    assert code == 0, err
    return [json.loads(row) for row in out.splitlines()]


def decide_commit(folder: Path) -> None:
    """As if the brokers had died just after the coordinator decided to commit."""
    with opened(OsFiles(), [str(folder)], writes=True) as directory:
        [log] = [one for one in directory.all() if one.topic == "__transaction_state"]
        [(key, ongoing)] = read_transactions(log).items()
        decided = dataclasses.replace(ongoing, state=TransactionState.PREPARE_COMMIT)
        log.append_as_leader(
            build_batch([Record(key, encode_value(decided, 0), timestamp_ms=decided.updated_ms)]),
            leader_epoch=log.epochs.epoch_for_offset(log.log_end_offset - 1),
            now_ms=decided.updated_ms,
            origin=AppendOrigin.COORDINATOR,
        )


def test_a_running_broker_a_single_one_and_other_folders_are_refused(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refusal(path: Path, *more: str) -> str:
        code, _, err = run("cluster", "recover", str(path), "--apply", "--yes", *more)
        assert code
        assert not (path / RECOVERY_UNFINISHED).exists()
        return err

    data = tmp_path / "data"
    assert "not a broker's data directory" in refusal(data)
    assert not data.exists()
    with Broker(data_dir=data):
        assert "in use" in refusal(data)
    assert "QUORUM_NOT_LOST" in refusal(data)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert "QUORUM_NOT_LOST" in refusal(Path("~/data"))
    assert "junk.json" in refusal(data, "--with", str(tmp_path / "junk.json"))
    (junk := tmp_path / "junk.json").write_text('{"format": 1')
    assert "is not a survey" in refusal(data, "--with", str(junk))

    with Broker(data_dir=tmp_path / "other", properties={"node.id": "2"}):
        pass
    for name in ("data", "other"):
        assert run("cluster", "recover", str(tmp_path / name), "--save", f"{data}.{name}")[0] == 0
    assert Path(f"{data}.data").stat().st_mode & 0o077 == 0
    both = ("--with", f"{data}.data", "--with", f"{data}.other")
    assert "belongs to cluster" in refusal(data, *both)
    assert "none of the surveys" in refusal(data, *both[2:])
    assert "two surveys" in refusal(data, *both[:2], *both[:2])


@pytest.mark.slow
def test_a_node_with_a_new_disk_is_not_in_sync(folders: dict[int, Path], tmp_path: Path) -> None:
    survivor = survey(folders[4])
    empty = LogManager.open([tmp_path / "new"], node_id=1, cluster_id=survivor.cluster_id)
    empty.create(TOPIC, TOPIC_ID, 0).segments.active.log.ensure_created()
    empty.close()

    def lost(*surveys: Survey) -> int:
        return sum(one.state is State.LOST for one in make_plan(surveys).partitions)

    assert lost(survivor, survey(tmp_path / "new")) == lost(survivor) == 3


@pytest.mark.slow
def test_the_plan_names_the_losses_and_nothing_changes_without_confirmation(
    run: Run, folders: dict[int, Path]
) -> None:
    before = segments(folders[3]), survey(folders[3])
    code, out, err = run("cluster", "recover", str(folders[3]), "-o", "json")
    assert code == 0
    plan = json.loads(out)
    assert (plan["voter"], plan["lost_nodes"]) == (3, [1, 2, 4])
    found = [(row["topic"], row["state"], row["end_offset"]) for row in plan["partitions"]]
    assert ("all", "behind", 10) in found
    assert found.count(("solo", "lost", 0)) == 3
    assert "warning: lost: 3 partitions" in err
    assert run("cluster", "recover", str(folders[3]), "--apply")[0]
    assert (segments(folders[3]), survey(folders[3])) == before


@pytest.mark.slow
def test_a_majority_and_a_stale_survey_are_refused(
    wreck: ClusterProcess, folders: dict[int, Path]
) -> None:
    with pytest.raises(FlowlogError, match="are a majority"):
        make_plan([survey(wreck.brokers[node].data_dir) for node in (1, 2, 4)])
    plan = make_plan([survey(folders[4])])
    decide_commit(folders[4])
    with pytest.raises(FlowlogError, match="not as its survey says"):
        apply.begin(OsFiles(), [str(folders[4])], plan)


@pytest.mark.slow
def test_two_survivors_serve_the_best_copy_of_each_partition(
    run: Run, wreck: ClusterProcess, folders: dict[int, Path], tmp_path: Path
) -> None:
    decide_commit(folders[4])
    saved = [f"--with={tmp_path}/{node}.json" for node in (3, 4)]
    for node in (3, 4):
        assert (
            run("cluster", "recover", str(folders[node]), f"--save={tmp_path}/{node}.json")[0] == 0
        )
    plans = [
        json.loads(run("cluster", "recover", str(folders[n]), *order, "--apply", "-yojson")[1])
        for n, order in ((3, saved), (4, saved[::-1]))
    ]
    assert plans[0] == plans[1]
    assert plans[0]["voter"] == 3

    # On other ports than before.
    with (
        BrokerProcess(folders[3], {"node.id": "3"}) as voter,
        BrokerProcess(folders[4], {"node.id": "4"}, arguments=["--join", voter.bootstrap]),
    ):
        assert [row["value"] for row in rows(run, voter, "consume all -e")] == [
            str(n) for n in range(15)
        ]
        assert len(rows(run, voter, "consume late -e")) == 2
        assert len(rows(run, voter, "consume solo -e")) == 6
        assert len(rows(run, voter, "consume paid -e")) == 1
        offsets = [row["committed_offset"] for row in rows(run, voter, "groups lag readers")]
        assert (offsets[0], sorted(offsets[1:])) == (10, [0, 0, 3, 3])
        wait_until(
            lambda: run("cluster", "health", "-b", voter.bootstrap)[0] == 0, what="catching up"
        )


@pytest.mark.slow
def test_a_decision_does_not_commit_what_may_be_an_earlier_transaction(
    folders: dict[int, Path],
) -> None:
    decide_commit(folders[4])
    plan = make_plan([survey(folders[4])])
    [paid] = [one for one in plan.partitions if one.topic == "paid"]
    [transaction] = paid.kept.open_transactions
    assert plan.commits(paid, transaction)
    assert not plan.commits(dataclasses.replace(paid, state=State.BEHIND), transaction)


@pytest.mark.slow
def test_a_survivor_with_damaged_metadata_keeps_its_records(
    run: Run, folders: dict[int, Path]
) -> None:
    [log] = (folders[4] / directory_name(TOPIC_ID, 0)).glob("*.log")
    data = bytearray(log.read_bytes())
    data[data.index(b"late")] ^= 1
    log.write_bytes(data)
    code, _, err = run("cluster", "recover", str(folders[4]), "--apply", "--yes")
    assert code == 0, err
    assert "metadata is damaged" in err
    assert "warning: unknown: 1 partition" in err
    assert bytes(data) in segments(folders[4])
    with BrokerProcess(folders[4], {"node.id": "4"}) as broker:
        assert len(rows(run, broker, "consume late all -e")) == 17


@pytest.mark.slow
def test_no_broker_starts_from_a_half_recovered_folder(run: Run, folders: dict[int, Path]) -> None:
    path = str(folders[4])
    apply.begin(OsFiles(), [path], make_plan([survey(path)]))
    with pytest.raises(FlowlogError, match="did not finish"), Broker(data_dir=folders[4]):
        pass
    assert "was interrupted" in run("cluster", "recover", path)[2]
    assert run("cluster", "recover", path, "--apply")[0] == 0
    assert "QUORUM_NOT_LOST" in run("cluster", "recover", path, "--apply", "--yes")[2]


@pytest.mark.slow
def test_a_recovery_that_loses_power_at_any_write_is_repeated_with_the_same_result(
    folders: dict[int, Path],
) -> None:
    start = MemoryFiles()
    for path in sorted(folders[4].rglob("*")):
        target = Path("/data", path.relative_to(folders[4]))
        if path.is_file():
            start.make_dirs(str(target.parent))
            replace_file(start, str(target), path.read_bytes())
    start.sync_dir("/")
    start.sync_dir("/data")
    rng = random.Random(1)
    old_id = survey("/data", start).cluster_id

    def recover(files: MemoryFiles) -> None:
        plan: Plan | None = apply.unfinished(files, ["/data"])
        if plan is None:
            if (own := survey("/data", files)).cluster_id != old_id:
                return
            apply.begin(files, ["/data"], plan := make_plan([own]))
        apply.finish(files, ["/data"], plan)

    def outcome(files: MemoryFiles) -> Any:
        found = survey("/data", files)
        return found.voters, found.cluster_id != old_id, found.metadata, found.copies

    crashes: list[MemoryFiles] = []
    whole = start.crash_clone(rng)

    def note(operation: str, _path: str) -> None:
        if operation in ("sync", "sync_dir", "rename", "remove"):
            crashes.append(whole.crash_clone(rng))

    whole.fail_when(note)
    recover(whole)
    whole.heal()
    expected = outcome(whole.crash_clone(rng))
    assert expected[1]
    assert not any(copy.open_transactions for copy in expected[3])
    begun = [files for files in crashes if files.exists(f"/data/{RECOVERY_UNFINISHED}")]
    assert len(begun) > 20
    for files in (*begun, crashes[-1]):
        recover(files)
        assert outcome(files) == expected
