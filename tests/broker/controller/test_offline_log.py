"""A broker starts from a metadata log that was written while it was stopped."""

from __future__ import annotations

from pathlib import Path
from uuid import UUID

import pytest

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.image import newest_levels
from flowlog.broker.controller.offline_log import write_metadata_log
from flowlog.broker.controller.records import PartitionRecord, TopicRecord
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId
from flowlog.broker.embedded import Broker
from flowlog.broker.storage.log_manager import LogManager
from flowlog.cli.main import main


def test_a_broker_has_the_topics_of_the_last_snapshot_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for number, name in enumerate(("first", "second"), 1):
        topic_id = UUID(int=1000 + number)
        partition = PartitionRecord(
            partition_id=0, topic_id=topic_id, replicas=(1,), isr=(1,), leader=1, leader_epoch=0
        )
        directory = LogManager.open([tmp_path])
        me = Voter(1, directory.directory_ids[0], (VoterEndpoint("CONTROLLER", "127.0.0.1", 1),))
        records = [*newest_levels(), TopicRecord(name, topic_id), partition]
        write_metadata_log(
            directory, Snapshot(SnapshotId(100 * number, 5 * number), records, (me,))
        )
        directory.close()

        with Broker(data_dir=tmp_path) as broker:
            assert main(["topics", "list", "-b", broker.bootstrap, "-o", "csv"]) == 0
        assert [line.split(",")[0] for line in capsys.readouterr().out.split()[1:]] == [name]
