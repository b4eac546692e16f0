"""The diff of a held version shows only rows that the console's login may read."""

from contextlib import closing

import httpx
import pytest

import flowlog as fl
from flowlog.acls import Operation, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.groups import alter_offsets
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console.mount import serving
from flowlog.console.sample import APP_COMMIT
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.stored.versions import HeldCut, Versions
from flowlog.streams.transports.direct.transport import admin_of
from tests.broker.gate.users import GUARDED, allow
from tests.broker.security.secured import Keys
from tests.console.api import Api, login_of
from tests.console.world import write
from tests.waiting import stretched

CHANGELOGS = "shop-spent-changelog", "shop.v2-spent-changelog"


def hold_a_version(cluster):
    for topic in CHANGELOGS:
        create_topic(cluster, NewTopic(topic, 1))
        write(cluster, topic, OutgoingRecord(b"ann", topic.encode()))
    cut = HeldCut(1, ("spent",), dict.fromkeys(CHANGELOGS, (1,)), (), ())
    log = VersionLog(admin_of(cluster), "shop")
    log.append(Versions(1, next=2, step="building", cut=cut))
    create_topic(cluster, NewTopic("orders", 1))
    part = Partition("orders", 0)
    cluster.retry(lambda: alter_offsets(cluster, "shop", {part: 0}, {part: APP_COMMIT}))


@pytest.mark.thorough
def test_a_diff_is_refused_until_the_login_may_read_both_changelogs(tmp_path):
    keys = Keys(tmp_path)
    properties = GUARDED | keys.broker() | {"super.users": "User:admin;User:broker"}
    with fl.Broker(properties=properties) as broker:
        admin, alice = (
            ClientSettings(broker.bootstrap, keys.client("PLAIN", user), timeout_s=60)
            for user in ("admin", "alice")
        )
        hold_a_version(Cluster(admin))
        with (
            closing(AclAdmin(admin)) as acls,
            serving(alice, "127.0.0.1:0", mode="read-only") as url,
            httpx.Client(
                base_url=url, auth=login_of(alice), trust_env=False, timeout=stretched(60)
            ) as http,
        ):
            api = Api(http)
            acls.add([allow("alice", Operation.DESCRIBE, Resource.GROUP, "shop")])
            acls.add([allow("alice", Operation.DESCRIBE, Resource.TOPIC, "orders")])
            for topic in "shop.versions", *CHANGELOGS:
                assert api.post("app/diff", 403, app="shop")["code"] == "NOT_ALLOWED"
                acls.add([allow("alice", Operation.READ, Resource.TOPIC, topic)])
            [table] = api.post("app/diff", app="shop")["tables"]
    assert [(one["old"], one["new"]) for one in table["samples"]] == [CHANGELOGS]
