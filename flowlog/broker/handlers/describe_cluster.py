"""DescribeCluster (API key 60): the cluster's id, its brokers and its controller.

Versions 0-2. v1 adds the kind of endpoint (only brokers are served here), v2 fenced brokers.
Tagged fields of our own ask for this broker's version and links; see `broker_versions` and
`cut_links` in `client.admin`. A broker that is cut off counts itself as fenced.
Source: DescribeClusterRequest.json in apache/kafka; KIP-700, KIP-919.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.base.version import __version__
from flowlog.broker.handlers.common.answers import CLUSTER_OPERATIONS, NOT_REQUESTED
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

API_KEY: Final = 60
VERSIONS: Final = (0, 2)
BROKERS: Final = 1
CONTROLLERS: Final = 2


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.describe_cluster
    services = context.services
    if request.endpoint_type not in (BROKERS, CONTROLLERS):
        return m.DescribeClusterResponse(
            error_code=ErrorCode.unsupported_endpoint_type,
            error_message=f"there is no endpoint type {request.endpoint_type}",
        )
    if request.endpoint_type != BROKERS:
        return m.DescribeClusterResponse(
            error_code=ErrorCode.mismatched_endpoint_type,
            error_message="this is a broker endpoint",
        )
    return m.DescribeClusterResponse(
        cluster_id=services.cluster_id,
        controller_id=context.controller_id,
        endpoint_type=BROKERS,
        cluster_authorized_operations=CLUSTER_OPERATIONS
        if request.include_cluster_authorized_operations
        else NOT_REQUESTED,
        brokers=tuple(_brokers(context, with_fenced=request.include_fenced_brokers)),
        flowlog_version=__version__ if request.include_flowlog_version else "",
        links=msgspec.json.encode(services.cluster.links())
        if request.include_links and services.cluster is not None
        else b"",
    )


def _brokers(context: RequestContext, *, with_fenced: bool) -> Iterator[Any]:
    row = messages.describe_cluster.DescribeClusterBroker
    listed = set()
    for node_id, host, port, rack in context.broker_addresses():
        listed.add(node_id)
        yield row(broker_id=node_id, host=host, port=port, rack=rack)
    if with_fenced:
        for _, broker in sorted(context.services.metadata.brokers.items()):
            if broker.node_id not in listed and (address := context.registered_address(broker)):
                yield row(
                    broker_id=broker.node_id,
                    host=address[0],
                    port=address[1],
                    rack=broker.rack,
                    is_fenced=True,
                )
