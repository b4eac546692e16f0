"""ElectLeaders (API key 43): let the preferred replica lead, or any replica where none is in sync.

Versions 0-2. v1 adds unclean elections, v2 is flexible. If all partitions are requested, the
response omits those that need no election, as in Kafka.
Source: ElectLeadersRequest.json and `ReplicationControlManager.electLeaders` in apache/kafka;
KIP-183, KIP-460.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.reassignment import decide_election
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 43
VERSIONS: Final = (0, 2)
PREFERRED: Final = 0
UNCLEAN: Final = 1


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.elect_leaders
    is_valid = request.election_type in (PREFERRED, UNCLEAN)
    wants_all = request.topic_partitions is None
    outcomes: dict[str, dict[int, KafkaError | None]] = {}

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        records: list[MetadataRecord] = []
        for name, indexes in _wanted(request, image).items():
            rows = outcomes[name] = {}
            for index in indexes:
                try:
                    if not is_valid:
                        raise KafkaError(ErrorCode.invalid_request, "no such type of election")
                    is_unclean = request.election_type == UNCLEAN
                    records.append(decide_election(image, name, index, is_unclean=is_unclean))
                    rows[index] = None
                except KafkaError as error:
                    if not wants_all or error.error_code is not ErrorCode.election_not_needed:
                        rows[index] = error
        return records

    try:
        await context.services.controller.change_for_client(decide)
    except KafkaError as error:
        return m.ElectLeadersResponse(error_code=error.error_code)
    return m.ElectLeadersResponse(
        error_code=ErrorCode.none if is_valid else ErrorCode.invalid_request,
        replica_election_results=tuple(
            m.ReplicaElectionResult(
                topic=name, partition_result=tuple(_row(*outcome) for outcome in rows.items())
            )
            for name, rows in outcomes.items()
        ),
    )


def _wanted(request: Any, image: MetadataImage) -> dict[str, Sequence[int]]:
    if request.topic_partitions is None:
        return {name: range(len(topic.partitions)) for name, topic in image.topics.items()}
    wanted: dict[str, Sequence[int]] = {}
    for row in request.topic_partitions:  # a topic or partition may appear twice
        wanted[row.topic] = tuple(dict.fromkeys((*wanted.get(row.topic, ()), *row.partitions)))
    return wanted


def _row(index: int, error: KafkaError | None) -> Any:
    row = messages.elect_leaders.PartitionResult(partition_id=index)
    if error is not None:
        row.error_code = error.error_code
        row.error_message = error.message
    return row
