"""An operator's commands on tiered topics."""

import json

import httpx
import pytest

from flowlog.broker.config.tiering_keys import STORE_URL
from flowlog.client.settings import ClientSettings
from flowlog.console.mount import serving
from flowlog.errors import ConfigError
from flowlog.testing.cluster_process import ClusterProcess
from tests.backup.site import Site, numbered, read
from tests.broker.tiering.operating import (
    CREATE,
    QUICK,
    objects,
    problems,
    tiered_broker,
    tiers,
    wait_offloaded,
)
from tests.console.api import Api
from tests.waiting import stretched, wait_until


def fill(bootstrap, tmp_path, *options):
    site = Site(bootstrap, tmp_path)
    site.run(*CREATE, *options)
    site.send("events", numbered(0, 100))
    wait_offloaded(bootstrap, 90)
    return site


def test_describe_and_the_console_show_both_tiers(run, tmp_path):
    with tiered_broker(tmp_path / "data", tmp_path / "remote") as broker:
        fill(broker.bootstrap, tmp_path)
        describe = "topics", "describe", "events", "-b", broker.bootstrap, "-o"
        assert "remote_bytes" in run(*describe, "table")[1].lower().replace(" ", "_")
        [row] = json.loads(run(*describe, "json")[1])["tiers"]
        assert row["remote_bytes"] == sum(p.stat().st_size for p in objects(tmp_path / "remote"))
        assert row["remote_end_offset"] == row["local_start_offset"]
        assert row["pending_bytes"] == 0 < row["local_bytes"] <= 1000
        with (
            serving(ClientSettings(broker.bootstrap), "127.0.0.1:0", mode="auto") as url,
            httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)) as http,
        ):
            assert Api(http).get("topic", name="events")["tiers"] == [row]


@pytest.mark.thorough
def test_an_absent_store_shows_in_describe_health_doctor_and_metrics(run, tmp_path):
    mount, store = tmp_path / "mount", tmp_path / "remote"
    store.mkdir()
    (tmp_path / "file").touch()

    def point_at(target):
        (tmp_path / "link").symlink_to(target)
        (tmp_path / "link").rename(mount)

    def metric(name):
        lines = httpx.get(
            f"{broker.http_url}/metrics", trust_env=False, timeout=stretched(60)
        ).text.split("\n")
        return sum(float(x.split()[-1]) for x in lines if x.startswith(f"flowlog_remote_{name}"))

    point_at(store)
    with tiered_broker(tmp_path / "data", mount, http="127.0.0.1:0") as broker:
        site = fill(broker.bootstrap, tmp_path)
        point_at(tmp_path / "file")
        site.send("events", numbered(100, 130))
        wait_until(lambda: tiers(broker.bootstrap).problem, what="a failed upload")
        assert str(mount) in run("topics", "describe", "events", "-b", broker.bootstrap)[2]
        for command in ("cluster", "health"), ("doctor",):
            code, out, _ = run(*command, "-b", broker.bootstrap)
            assert code
            assert "remote-storage" in out
        assert all(map(metric, ("failing", "pending_bytes", "upload_lag", "size", "errors")))
        point_at(store)
        wait_until(lambda: not (metric("failing") or metric("upload_lag")), what="the uploads")
        site.run("cluster", "health")


def test_a_look_up_by_time_names_a_missing_object(run, tmp_path):
    with tiered_broker(tmp_path / "data", tmp_path / "remote") as broker:
        fill(broker.bootstrap, tmp_path)
        (path := min(objects(tmp_path / "remote"))).unlink()
        code, _, err = run("consume", "events", "-e", "--from", "@-1h", "-b", broker.bootstrap)
    assert code
    assert f"cannot find offsets of events-0: {path} is missing" in err


def test_offline_tools_keep_the_remote_part_and_read_its_objects(run, tmp_path):
    data, store = tmp_path / "data", tmp_path / "remote"
    with tiered_broker(data, store) as broker:
        fill(broker.bootstrap, tmp_path)
    code, _, err = run("log", "verify", str(data))
    assert (code, "remote part of 1 log was not checked" in err) == (0, True)
    assert "value0" in run("log", "dump", "--records", str(min(objects(store))))[1]
    [segment] = (data / min(objects(store)).parent.name).glob("*.log")
    segment.write_bytes(segment.read_bytes().replace(b"value98", b"damaged"))
    assert run("log", "salvage", str(data), "--execute")[0] == 0
    with tiered_broker(data, store) as broker:
        wait_offloaded(broker.bootstrap, 90)
        assert [row.offset for row in read(broker.bootstrap, "events")] == [*range(98), 99]


def test_a_broker_without_the_flag_refuses_a_tiered_topic_before_its_first_upload(tmp_path):
    with tiered_broker(tmp_path / "data", tmp_path / "remote") as broker:
        Site(broker.bootstrap, tmp_path).run(*CREATE)
    with pytest.raises(ConfigError, match="events is tiered"):
        tiered_broker(tmp_path / "data", None).start().close()


@pytest.mark.parametrize(
    "case",
    [
        pytest.param("in sync", marks=pytest.mark.thorough),
        pytest.param("behind", marks=pytest.mark.slow),
        pytest.param("store lost", marks=pytest.mark.slow),
    ],
)
def test_a_recovered_cluster_takes_over_the_store_that_is_named(run, tmp_path, case):
    store = tmp_path / "remote"
    with ClusterProcess(tmp_path / "nodes", {**QUICK, STORE_URL: str(store)}) as cluster:
        site, survivor = fill(cluster.bootstrap, tmp_path, "-r3", "-p1"), cluster.brokers[3]
        wait_until(lambda: any(survivor.data_dir.glob("*/remote-part")), what="a local deletion")
        if case == "behind":
            survivor.stop()
            site.send("events", numbered(500, 550))
            wait_offloaded(cluster.brokers[1].bootstrap, 135)
    before, owner = objects(store), (store / "owner").read_bytes()
    recover = "cluster", "recover", str(survivor.data_dir), "--yes"
    assert "must take over" in run(*recover, "--apply")[2]
    assert "no cluster" in run(*recover, "--apply", "--remote-storage", f"{store}-typo")[2]
    assert run(*recover, "--remote-storage", str(store))[0] == 0
    assert (store / "owner").read_bytes() == owner
    if is_lost := case == "store lost":
        store.rename(tmp_path / "gone")
    assert run(*recover, "--apply", "--remote-storage", "none" if is_lost else str(store))[0] == 0
    with survivor:
        site = Site(survivor.bootstrap, tmp_path)
        if is_lost:
            alter = "topics", "alter", "events", "-sremote.log.delete.on.disable=true"
            site.run(*alter, "-sremote.storage.enable=false")
            wait_until((store / "owner").exists, what="a claim of the new store")
            site.run(*alter, "-sremote.storage.enable=true")
        site.send("events", numbered(100, 130))
        wait_offloaded(survivor.bootstrap, 115)
        values = [row.value.decode() for row in read(survivor.bootstrap, "events")]
        kinds = [one.problem for one in problems(survivor.bootstrap)]
    first = min(130 - len(values), 99) if is_lost else 0
    assert values == [value for _, value in numbered(first, 130)]
    assert kinds == ["remote-set-aside"] * (case == "behind")
    assert is_lost or before <= objects(store)
