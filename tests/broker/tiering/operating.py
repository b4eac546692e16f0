"""Brokers with a folder for a store, as an operator sees them."""

from contextlib import closing

import flowlog as fl
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.admin.log_dirs import broker_tiers
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from tests.backup.site import FEW_SHARDS
from tests.waiting import wait_until

QUICK = {
    **FEW_SHARDS,
    "remote.log.manager.task.interval.ms": "20",
    "log.retention.check.interval.ms": "100",
}
TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "segment.bytes": "1000",
    "local.retention.bytes": "1",
}
CREATE = ("topics", "create", "events", *(f"-c{name}={text}" for name, text in TIERED.items()))


def tiered_broker(data_dir, store, properties=QUICK, **options):
    return fl.Broker(data_dir=data_dir, remote_storage=store, properties=properties, **options)


def objects(store):
    """The segments in the store."""
    return set(store.glob("topics/*/*.log"))


def tiers(bootstrap, topic="events"):
    """Of partition 0, or None if no broker reports them yet."""
    settings = ClientSettings(bootstrap)
    with closing(ClusterAdmin(settings)) as admin, closing(WireClient(settings)) as wire:
        live = (one for one in admin.describe().brokers if not one.is_away)
        reports = [broker_tiers(wire, one.address, {topic: [0]}) for one in live]
    return next((one for report in reports for one in report.partitions), None)


def problems(bootstrap):
    with closing(ClusterAdmin(ClientSettings(bootstrap))) as admin:
        return admin.tiering_problems_on(admin.describe().brokers[0])


def wait_offloaded(bootstrap, offset, topic="events"):
    """Wait until the records before this offset are only in the store."""
    wait_until(
        lambda: (found := tiers(bootstrap, topic)) and found.local_start_offset >= offset,
        what=f"the local start of {topic} at {offset}",
    )
