"""`ClusterController`: the metadata writer in a cluster, where one node writes at a time."""

from __future__ import annotations

from collections.abc import Sequence

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.raft.quorum import Quorum
from flowlog.errors import KafkaError


class ClusterController(Controller):
    """The metadata writer in a cluster, which writes changes through the quorum.

    It does so only while this node is the active controller.

    `ImageFollower` applies the committed records, here as on every other node.
    """

    def __init__(self, quorum: Quorum, image: MetadataImage) -> None:
        super().__init__(quorum, image)
        self._quorum = quorum

    async def _write(self, records: Sequence[MetadataRecord]) -> None:
        await self._quorum.append(records)

    def _check_active(self) -> None:
        if not self._quorum.is_active:
            raise KafkaError(ErrorCode.not_controller)
