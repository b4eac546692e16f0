"""A release without an authorizer keeps ACLs, and does not pretend to enforce them."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.errors import FlowlogError
from tests.broker.gate.users import GUARDED, allow
from tests.waiting import wait_until

from .releases import SECOND, TREE, WAIT_S, broker, earlier_release


@earlier_release
def test_a_released_broker_follows_a_metadata_log_with_acls(tmp_path):
    ports = dict(enumerate(free_ports(2), 1))
    acl = allow("alice", Operation.READ, Resource.TOPIC, "orders")

    def node(release, number, settings):
        own = {"node.id": str(number)}
        if number == 1:
            own["controller.quorum.voters"] = f"1@127.0.0.1:{ports[1]}"
        else:  # As with --join: an earlier release cannot derive a new cluster's random id.
            own["controller.quorum.bootstrap.servers"] = f"127.0.0.1:{ports[1]}"
        return broker(release, tmp_path / str(number), settings | own, ports[number])

    def admin(process):
        return stack.enter_context(closing(AclAdmin(ClientSettings(process.bootstrap))))

    with ExitStack() as stack:
        new = stack.enter_context(node(TREE, 1, GUARDED))
        with pytest.raises(FlowlogError, match=r"authorizer\.class\.name"):
            node(SECOND, 2, {"authorizer.class.name": GUARDED["authorizer.class.name"]}).start()
        with node(SECOND, 2, {}) as old:
            admin(new).add([acl])
            cluster = Cluster(ClientSettings(old.bootstrap, timeout_s=WAIT_S))
            create_topic(cluster, NewTopic("orders", 2, 2, {}))
            wait_until(lambda: "orders" in cluster.topic_names(), what="the later record")
            with pytest.raises(FlowlogError, match="no authorizer"):
                admin(old).acls()
        assert admin(stack.enter_context(node(TREE, 2, GUARDED))).acls() == [acl]
