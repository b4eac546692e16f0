"""Control records of the metadata log and snapshots: leader changes, voters, snapshot bounds.

They are stored in separate batches with the control bit. Key: version i16 = 0, type i16. These are
the quorum's own records; the metadata for brokers is in `records`. Source: `ControlRecordType` and
the messages beside it in apache/kafka, clients; KIP-595, KIP-853.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from uuid import UUID

from flowlog.errors import StorageError
from flowlog.records.batch import RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.markers import KEY
from flowlog.records.record import Record, iter_records
from flowlog.wire import codec, messages
from flowlog.wire.primitives import ProtocolError

KRAFT_VERSION_MAX: Final = 1
MAX_BATCH_BYTES: Final = 64 * 1024 * 1024


class VoterEndpoint(NamedTuple):
    """The address of a voter's listener."""

    name: str
    host: str
    port: int


@dataclass(frozen=True, slots=True)
class Voter:
    """A quorum member, identified by node and directory: an empty disk has lost its votes."""

    node_id: int
    directory_id: UUID
    endpoints: tuple[VoterEndpoint, ...]
    min_kraft_version: int = 0
    max_kraft_version: int = KRAFT_VERSION_MAX


@dataclass(frozen=True, slots=True)
class ControlRecord:
    """A record about the quorum itself."""


@dataclass(frozen=True, slots=True)
class LeaderChange(ControlRecord):
    """The first record of every leader's epoch."""

    leader_id: int
    voters: tuple[int, ...]
    granting_voters: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class SnapshotHeader(ControlRecord):
    """The first record of a snapshot, with the timestamp of the last log record it covers."""

    last_timestamp_ms: int


@dataclass(frozen=True, slots=True)
class SnapshotFooter(ControlRecord):
    """The last record of a snapshot; without it the file was cut short."""


@dataclass(frozen=True, slots=True)
class KRaftVersion(ControlRecord):
    """The level of the feature `kraft.version`."""

    kraft_version: int


@dataclass(frozen=True, slots=True)
class KRaftVoters(ControlRecord):
    """The new voter set; it takes effect when appended, not when committed."""

    voters: tuple[Voter, ...]


NAMES: Final = {
    2: "leader_change_message",
    3: "snapshot_header_record",
    4: "snapshot_footer_record",
    5: "k_raft_version_record",
    6: "voters_record",
}
"""kio's names of the messages by the type in the key."""


def encode_control_record(record: ControlRecord) -> tuple[bytes, bytes]:
    """Key and value, in the versions that Kafka 4.3 writes."""
    number, message = _message(record)
    return KEY.pack(0, number), codec.write_data(NAMES[number], 0, message)


def _message(record: ControlRecord) -> tuple[int, Any]:
    match record:
        case LeaderChange():
            m = messages.leader_change_message
            return 2, m.LeaderChangeMessage(
                version=0,
                leader_id=record.leader_id,
                voters=tuple(m.Voter(voter_id=node_id) for node_id in record.voters),
                granting_voters=tuple(
                    m.Voter(voter_id=node_id) for node_id in record.granting_voters
                ),
            )
        case SnapshotHeader():
            return 3, messages.snapshot_header_record.SnapshotHeaderRecord(
                version=0, last_contained_log_timestamp=record.last_timestamp_ms
            )
        case SnapshotFooter():
            return 4, messages.snapshot_footer_record.SnapshotFooterRecord(version=0)
        case KRaftVersion():
            return 5, messages.k_raft_version_record.KRaftVersionRecord(
                version=0, k_raft_version=record.kraft_version
            )
        case KRaftVoters():
            return 6, messages.voters_record.VotersRecord(
                version=0, voters=tuple(map(_voter_message, record.voters))
            )
    raise AssertionError(f"no message for {record}")


def _voter_message(voter: Voter) -> Any:
    m = messages.voters_record
    return m.Voter(
        voter_id=voter.node_id,
        voter_directory_id=voter.directory_id,
        endpoints=tuple(
            m.Endpoint(name=name, host=host, port=port) for name, host, port in voter.endpoints
        ),
        k_raft_version_feature=m.KRaftVersionFeature(
            min_supported_version=voter.min_kraft_version,
            max_supported_version=voter.max_kraft_version,
        ),
    )


def decode_control_record(key: bytes | None, value: bytes | None) -> ControlRecord:
    """Decode a record written by `encode_control_record` or by Apache Kafka.

    Raises:
        StorageError: another type or version, or damaged bytes.
    """
    if key is None or len(key) < KEY.size or value is None or len(value) < 2:
        raise StorageError("a control record of the metadata log without a type or a value")
    _, number = KEY.unpack_from(key)
    version = int.from_bytes(value[:2], "big")
    if number not in NAMES:
        raise StorageError(f"the metadata log has a control record of unknown type {number}")
    try:
        message = codec.read_data(NAMES[number], version, value)
    except (ProtocolError, LookupError, ValueError) as error:
        raise StorageError(f"unreadable {NAMES[number]}, version {version}: {error}") from error
    match number:
        case 2:
            return LeaderChange(
                message.leader_id,
                tuple(voter.voter_id for voter in message.voters),
                tuple(voter.voter_id for voter in message.granting_voters),
            )
        case 3:
            return SnapshotHeader(message.last_contained_log_timestamp)
        case 4:
            return SnapshotFooter()
        case 5:
            return KRaftVersion(message.k_raft_version)
        case _:
            return KRaftVoters(tuple(map(_voter, message.voters)))


def _voter(message: Any) -> Voter:
    return Voter(
        message.voter_id,
        message.voter_directory_id or UUID(int=0),
        tuple(
            VoterEndpoint(endpoint.name, endpoint.host, endpoint.port)
            for endpoint in message.endpoints
        ),
        message.k_raft_version_feature.min_supported_version,
        message.k_raft_version_feature.max_supported_version,
    )


def control_batch(
    records: Sequence[ControlRecord],
    *,
    timestamp_ms: int,
    base_offset: int = 0,
    leader_epoch: int = -1,
) -> bytes:
    """Encode the records as a control batch."""
    pairs = map(encode_control_record, records)
    return build_batch(
        [Record(key, value, timestamp_ms=timestamp_ms) for key, value in pairs],
        base_offset=base_offset,
        leader_epoch=leader_epoch,
        is_control=True,
    )


def read_control_batch(batch: RecordBatchView) -> Iterator[ControlRecord]:
    """Decode the records of a control batch.

    Raises:
        StorageError: as `decode_control_record`.
        CorruptBatchError: the batch does not hold what its header says.
    """
    for record in iter_records(batch, max_decompressed_bytes=MAX_BATCH_BYTES):
        yield decode_control_record(record.key, record.value)
