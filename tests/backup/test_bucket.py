"""Backups on a real S3 server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from flowlog.broker.embedded import Broker
from flowlog.cli.main import main
from flowlog.errors import FlowlogError
from tests.backup.site import Site, numbered, read
from tests.servers.s3 import BUCKET, S3Server

pytestmark = pytest.mark.servers


@pytest.fixture(scope="module")
def server() -> Iterator[S3Server]:
    with S3Server() as server:
        yield server


def test_back_up_prune_verify_and_restore(
    server: S3Server,
    site: Site,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    settings, place = server.settings, f"s3://{BUCKET}/prod/"
    monkeypatch.setenv("AWS_ENDPOINT_URL", settings["endpoint_url"])
    monkeypatch.setenv("AWS_DEFAULT_REGION", settings["region_name"])
    for name in ("aws_access_key_id", "aws_secret_access_key"):
        monkeypatch.setenv(name.upper(), settings[name])
    site.run("backup", place)
    site.send("events", numbered(10, 20))
    site.run("backup", place, "--verify")
    assert main(["backups", "prune", place, "--keep", "1", "--apply"]) == 0
    assert server.keys("prod/backups/") == ["prod/backups/00000002.json"]
    assert server.keys("prod/lock") == []

    assert main(["restore", place, "--data-dir", str(site.folder / "new")]) == 0
    with Broker(data_dir=site.folder / "new") as broker:
        assert read(broker.bootstrap, "events") == read(site.bootstrap, "events")

    server.client.delete_object(Bucket=BUCKET, Key=server.keys("prod/data/")[0])
    assert main(["backups", "verify", place]) == 1
    assert "is missing" in capsys.readouterr().err
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
    assert main(["backups", "list", place]) == 1
    assert "check the credentials" in capsys.readouterr().err


def test_a_lock_keeps_others_out_until_it_is_stale_and_its_loser_publishes_nothing(
    server: S3Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    from flowlog.base.object_store import bucket
    from flowlog.base.object_store.places import open_store

    with ExitStack() as stack:
        first, second = (
            stack.enter_context(closing(open_store(f"s3://{BUCKET}/locks", server.settings)))
            for _ in range(2)
        )
        stack.enter_context(first.locked())
        first.check_lock()
        with pytest.raises(FlowlogError, match="is in use"):
            stack.enter_context(second.locked())
        assert not second.put("lock", b"stolen", IfMatch='"another"')

        monkeypatch.setattr(bucket, "STALE_S", -5.0)
        stack.enter_context(second.locked())
        with pytest.raises(FlowlogError, match="was taken over"):
            first.publish("manifest", b"first")
        second.publish("manifest", b"second")
        with pytest.raises(FlowlogError, match="from another writer"):
            second.publish("manifest", b"again")
    assert server.read("locks/manifest") == b"second"
