"""Accidents with the process and its settings: killed, suspended, started twice, misconfigured."""

from __future__ import annotations

import os
import signal
import threading
from functools import partial
from pathlib import Path

import confluent_kafka as ck
import pytest

from flowlog.broker.storage.files.text_formats import decode_properties, encode_properties
from flowlog.errors import FlowlogError
from tests.accidents.accident import Remedy, accident
from tests.accidents.promises import Partition
from tests.accidents.site import Site
from tests.waiting import wait_until

ORDERS = Partition("orders", 0)


@accident(must_serve=True)
def two_brokers_on_one_folder(site: Site) -> None:
    """A second terminal starts the same broker."""
    site.start()
    with pytest.raises(FlowlogError, match="hint:"):
        site.another_broker().start()


@accident(quick=True, must_serve=True)
def killed_while_writing(site: Site) -> None:
    """The system runs out of memory and kills the broker under load."""
    site.start()
    produce = partial(site.clients.produce, ORDERS, 20_000, timeout_s=1)
    writer = threading.Thread(target=produce)
    before = len(site.promises.records[ORDERS])
    writer.start()
    wait_until(lambda: len(site.promises.records[ORDERS]) > before + 500, what="writing")
    site.kill()
    writer.join()


@accident(must_serve=True)
def power_cut_with_fsync(site: Site) -> None:
    """The page cache is lost with the power; durability=fsync has promised that this is no matter."""
    before = {path: path.stat().st_size for disk in site.disks for path in disk.glob("*/*.log")}
    site.module = "tests.accidents.volatile_cache"
    site.properties["durability"] = "fsync"
    site.start()
    site.write_to_everything(200)
    site.kill()
    notes = (site.root / "synced").read_text().splitlines()
    synced = before | {Path(path): int(size) for size, _, path in (n.partition(" ") for n in notes)}
    for disk in site.disks:
        for path in disk.glob("*/*.log"):
            os.truncate(path, synced.get(path, 0))
    site.module = "flowlog"


@accident(must_serve=True)
def suspended(site: Site) -> None:
    """A laptop sleeps for longer than the sessions of its consumers last."""
    site.properties["group.min.session.timeout.ms"] = "100"
    site.start()
    consumer = ck.Consumer(
        {
            "bootstrap.servers": site.broker.bootstrap,
            "group.id": "sleepers",
            "session.timeout.ms": 1500,
            "heartbeat.interval.ms": 300,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "log_level": 0,
        }
    )
    consumer.subscribe(["orders"])
    assert consumer.consume(1, 30), "it has joined"
    os.kill(site.broker.pid, signal.SIGSTOP)
    threading.Event().wait(4)
    os.kill(site.broker.pid, signal.SIGCONT)

    def commits() -> bool:
        consumer.poll(0.1)
        try:
            return bool(consumer.commit(asynchronous=False))
        except ck.KafkaException:
            return False

    wait_until(commits, what="committing again")
    consumer.close()


@accident(must_serve=True)
def interrupted_twice(site: Site) -> None:
    """Ctrl-C, and once more because it takes a moment."""
    site.start()
    site.write_to_everything(50)
    for _ in range(2):
        os.kill(site.broker.pid, signal.SIGINT)
    site.wait_for_the_end()


@accident()
def few_open_files(site: Site) -> Remedy:
    """The shell allows 64 open files."""
    site.prefix = ("sh", "-c", 'ulimit -n 64; exec "$@"', "sh")

    def raise_the_limit() -> None:
        site.prefix = ()

    return Remedy(raise_the_limit, told_by="open files|ulimit")


# Identity and format


@accident()
def another_node_id(site: Site) -> Remedy:
    """The settings of another broker."""
    site.properties["node.id"] = "2"
    return Remedy(lambda: site.properties.pop("node.id"), told_by="node.id=1")


@accident()
def another_cluster_id(site: Site) -> Remedy:
    """The settings of another cluster."""
    site.properties["cluster.id"] = "AAAAAAAAAAAAAAAAAAAAAA"
    return Remedy(lambda: site.properties.pop("cluster.id"), told_by=r"cluster\.id=")


@accident()
def downgraded(site: Site) -> Remedy:
    """A newer flowlog has written the folder."""
    paths = [disk / "meta.properties" for disk in site.disks]
    before = [path.read_bytes() for path in paths]
    for path in paths:
        properties = decode_properties(path.read_bytes())
        path.write_bytes(encode_properties({**properties, "version": "3"}))

    def upgrade() -> None:
        for path, data in zip(paths, before, strict=True):
            path.write_bytes(data)

    return Remedy(upgrade, told_by="newer flowlog")


# The clock


def set_clock(site: Site, days: float) -> None:
    """Let the broker's calendar be wrong, from now on and while it runs."""
    site.module = "tests.accidents.wrong_clock"
    (site.root / "clock-days").write_text(str(days))


@accident()
def clock_set_back(site: Site) -> Remedy:
    """The machine lost its battery and is three days behind when the broker starts."""
    set_clock(site, -3)
    return Remedy(lambda: set_clock(site, 0), told_by="clock|INVALID_TIMESTAMP")


@accident()
def clock_set_forward(site: Site) -> None:
    """The machine is three days ahead when the broker starts."""
    set_clock(site, 3)


@accident()
def clock_jumps_back_while_running(site: Site) -> Remedy:
    """Somebody corrects the clock the wrong way."""
    set_clock(site, 0)
    site.start()
    site.write_to_everything(25)
    set_clock(site, -3)
    site.write_to_everything(25)
    return Remedy(lambda: set_clock(site, 0), told_by="clock")


@accident()
def clock_jumps_far_ahead_while_running(site: Site) -> None:
    """For a moment the clock says next year: everything is older than it may become."""
    site.properties["offsets.retention.check.interval.ms"] = "300"
    oldest = site.log_files("orders")[0]
    set_clock(site, 0)
    site.start()
    set_clock(site, 365)

    def retention_looked() -> bool:
        return not oldest.exists() or any("clock" in line for line in site.broker.lines)

    wait_until(retention_looked, what="looking for old segments")
    set_clock(site, 0)
