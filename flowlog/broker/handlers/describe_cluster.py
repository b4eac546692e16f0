"""DescribeCluster (API key 60): the cluster's id, its brokers and its controller.

Versions 0-2. v1 adds the kind of endpoint (only brokers are served here), v2 fenced brokers.
A tagged field of our own asks for this broker's version; see `client.admin.broker_versions`.
Source: DescribeClusterRequest.json in apache/kafka; KIP-700, KIP-919.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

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
    )


def _brokers(context: RequestContext, *, with_fenced: bool) -> Iterator[Any]:
    row = messages.describe_cluster.DescribeClusterBroker
    for node_id, host, port, rack in context.broker_addresses():
        yield row(broker_id=node_id, host=host, port=port, rack=rack)
    if with_fenced:
        for _, broker in sorted(context.services.metadata.brokers.items()):
            if broker.is_fenced and (address := context.registered_address(broker)):
                yield row(
                    broker_id=broker.node_id,
                    host=address[0],
                    port=address[1],
                    rack=broker.rack,
                    is_fenced=True,
                )
