"""Several brokers by one command: `broker --processes` and `dev --brokers`."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.cli.processes.several_brokers import (
    check_folders,
    plan_brokers,
    run_several,
    warn_if_started_alone,
)
from flowlog.client.admin.cluster_admin import ClusterAdmin, ClusterState
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.testing.broker_process import BrokerProcess
from tests.waiting import wait_until

from .test_dev_process import Dev


def describe(bootstrap: str) -> ClusterState:
    with closing(ClusterAdmin(ClientSettings(bootstrap=bootstrap, timeout_s=30))) as admin:
        return admin.describe()


def test_each_process_has_a_number_a_port_and_a_folder_of_its_own() -> None:
    settings = {
        "node.id": "5",
        "listeners": "PLAINTEXT://0.0.0.0:9000",
        "advertised.listeners": "PLAINTEXT://example:19000",
        "log.dirs": "a,b",
    }

    first, second = plan_brokers(2, settings)

    told = ["--advertise", "example:19000", "--voters", "5@127.0.0.1:9000"]
    assert first == ["--node-id", "5", "--listen", "0.0.0.0:9000", "--data-dir", "a,b", *told]
    told = ["--advertise", "example:19001", "--join", "127.0.0.1:9000"]
    assert second == ["--node-id", "6", "--listen", "0.0.0.0:9001", "--data-dir", "a-2,b-2", *told]


def test_processes_that_listen_on_every_address_need_one_to_advertise() -> None:
    with pytest.raises(ConfigError, match="each other's addresses"):
        plan_brokers(2, {"listeners": "PLAINTEXT://0.0.0.0:9000"})


def test_processes_are_no_part_of_a_larger_cluster() -> None:
    with pytest.raises(ConfigError, match="its own cluster"):
        run_several(2, {"controller.quorum.voters": "1@a:1,2@b:1,3@c:1"}, [], {})


def test_folders_of_other_brokers_are_noticed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folders = [tmp_path / name for name in ("d", "d-2", "d-3")]
    settings = {"log.dirs": str(folders[0])}

    def write(cluster_ids: Sequence[str]) -> None:
        for folder, cluster_id in zip(folders, cluster_ids, strict=False):
            folder.mkdir(exist_ok=True)
            (folder / "meta.properties").write_text(f"version=1\ncluster.id={cluster_id}\n")

    check_folders(3, settings)
    write(["one"])
    check_folders(3, settings)
    warn_if_started_alone(settings)
    assert capsys.readouterr().err == ""
    write(["one", "one", "one"])
    check_folders(3, settings)
    warn_if_started_alone({**settings, "controller.quorum.voters": "1@a:1"})
    assert capsys.readouterr().err == ""
    warn_if_started_alone(settings)
    assert "--processes 3" in capsys.readouterr().err
    write(["one", "other"])
    check_folders(1, settings)
    with pytest.raises(ConfigError, match=r"d-2 has data of another cluster"):
        check_folders(2, settings)


@pytest.mark.e2e
@pytest.mark.thorough
def test_two_processes_serve_as_one_cluster(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "data", arguments=("--processes", "2")) as brokers:
        state = describe(brokers.bootstrap)
        assert [(broker.node_id, broker.is_away) for broker in state.brokers] == [
            (1, False),
            (2, False),
        ]
        assert brokers.stop() == 0


@pytest.mark.e2e
@pytest.mark.thorough
def test_dev_runs_three_brokers_and_starts_one_again_that_was_killed(tmp_path: Path) -> None:
    dev = Dev("--brokers", "3", cwd=tmp_path)
    try:
        bootstrap, data = dev.wait_started()
        assert len(describe(bootstrap).brokers) == 3
        pattern = f"--data-dir {re.escape(str(data))}/broker-2"
        found = subprocess.check_output(["pgrep", "-f", "--", pattern], text=True)
        os.kill(int(found.split()[0]), signal.SIGKILL)
        dev.wait_line("broker-2 exited with -9")
        dev.wait_line("broker-2: ready")
        wait_until(lambda: describe(bootstrap).problems(0) == [], what="whole again")
    finally:
        dev.process.send_signal(signal.SIGTERM)
        assert dev.process.wait(60) == 0


def test_a_broker_in_a_data_folder_names_the_folder_that_has_its_topics(tmp_path, capsys):
    with fl.Broker(data_dir=tmp_path / "broker"):
        pass
    warn_if_started_alone({"log.dirs": str(tmp_path)})
    advised = capsys.readouterr().err.split("--data-dir ")[1].strip()
    warn_if_started_alone({"log.dirs": advised})
    assert (advised, capsys.readouterr().err) == (str(tmp_path / "broker"), "")
