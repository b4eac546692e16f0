"""The bytes of metadata records: those that Kafka's own nodes write, and any others and back."""

from __future__ import annotations

import contextlib
from typing import Any, get_type_hints
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from flowlog.broker.controller.record_fields import INT8, Tagged, array
from flowlog.broker.controller.records import (
    CODECS,
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
    decode_record,
    encode_record,
)
from flowlog.errors import StorageError
from flowlog.wire.primitives import ProtocolError

T2 = UUID("437bc51c-d2c2-4948-8fe3-d903aa560eaa")
DIRECTORY = UUID("cad6552d-ffbb-4815-9993-860f6f740a5c")

OF_KAFKA: list[tuple[str, MetadataRecord, str]] = [
    (
        "topic",
        TopicRecord("t1", UUID("88c432af-b9fb-45e1-b243-2df6f6437e97")),
        "01020003743188c432afb9fb45e1b2432df6f6437e9700",
    ),
    (
        "feature level",
        FeatureLevelRecord("metadata.version", 30),
        "010c00116d657461646174612e76657273696f6e001e00",
    ),
    (
        "partition",
        PartitionRecord(
            partition_id=0,
            topic_id=T2,
            replicas=(1, 2),
            isr=(1, 2),
            leader=1,
            leader_epoch=0,
            directories=(UUID("12139cd0-a50c-4e08-930e-5417ad3aaac9"), DIRECTORY),
        ),
        "01030200000000437bc51cd2c249488fe3d903aa560eaa030000000100000002030000000100000002010100"
        "00000100000000000000000312139cd0a50c4e08930e5417ad3aaac9cad6552dffbb48159993860f6f740a5c"
        "00",
    ),
    (
        "partition change",
        PartitionChangeRecord(1, T2, isr=(2,), leader=2, eligible_leader_replicas=(3,)),
        "01050200000001437bc51cd2c249488fe3d903aa560eaa030005020000000201040000000206050200000003",
    ),
    (
        "broker unfenced",
        BrokerRegistrationChangeRecord(2, 12, fenced=-1),
        "01110000000002000000000000000c010001ff",
    ),
    (
        "no cordoned directories",
        BrokerRegistrationChangeRecord(2, 12, cordoned_log_dirs=()),
        "01110300000002000000000000000c01030101",
    ),
    (
        "broker",
        RegisterBrokerRecord(
            broker_id=2,
            incarnation_id=UUID("b8202b5f-009a-4a00-b5ec-09626d723b82"),
            broker_epoch=12,
            end_points=(BrokerEndpoint("PLAINTEXT", "127.0.0.1", 19293),),
            features=(
                FeatureRange("transaction.version", 0, 2),
                FeatureRange("streams.version", 0, 1),
                FeatureRange("group.version", 0, 1),
                FeatureRange("kraft.version", 0, 1),
                FeatureRange("share.version", 0, 1),
                FeatureRange("metadata.version", 7, 30),
                FeatureRange("eligible.leader.replicas.version", 0, 1),
            ),
            log_dirs=(DIRECTORY,),
        ),
        "0100040000000200b8202b5f009a4a00b5ec09626d723b82000000000000000c020a504c41494e544558540a"
        "3132372e302e302e314b5d00000008147472616e73616374696f6e2e76657273696f6e000000020010737472"
        "65616d732e76657273696f6e00000001000e67726f75702e76657273696f6e00000001000e6b726166742e76"
        "657273696f6e00000001000e73686172652e76657273696f6e0000000100116d657461646174612e76657273"
        "696f6e0007001e0021656c696769626c652e6c65616465722e7265706c696361732e76657273696f6e000000"
        "010000010001001102cad6552dffbb48159993860f6f740a5c",
    ),
]


@pytest.mark.parametrize(
    ("record", "encoded"), [pytest.param(record, text, id=name) for name, record, text in OF_KAFKA]
)
def test_records_have_the_bytes_that_kafka_writes(record: MetadataRecord, encoded: str) -> None:
    assert encode_record(record).hex() == encoded
    assert decode_record(bytes.fromhex(encoded)) == record


def _values(hint: Any) -> st.SearchStrategy[Any]:
    """Values of a field's plain type that every integer field of ours can hold."""
    if hint is int:
        return st.integers(-(2**7), 2**7 - 1)
    if hint is float:
        return st.floats(allow_nan=False)
    if hint is BrokerEndpoint:
        return st.builds(BrokerEndpoint, port=st.integers(0, 65535), security_protocol=st.just(1))
    if hint is FeatureRange:
        return st.builds(FeatureRange, min_level=st.just(0), max_level=st.integers(0, 2**15 - 1))
    args = getattr(hint, "__args__", ())
    if Ellipsis in args:
        return st.lists(_values(args[0]), max_size=3).map(tuple)
    if getattr(hint, "__origin__", None) is tuple:
        return st.tuples(*map(_values, args))
    if args:
        return st.one_of([st.none() if one is type(None) else _values(one) for one in args])
    return st.from_type(hint)


def _records(record: type[MetadataRecord]) -> st.SearchStrategy[MetadataRecord]:
    hints, plain = get_type_hints(record, include_extras=True), get_type_hints(record)
    values = {}
    for field in structs.fields(record):
        strategy = _values(plain[field.name])
        tags = [one for one in hints[field.name].__metadata__ if isinstance(one, Tagged)]
        if tags and tags[0].absent is not None and field.default is None:
            unset = tags[0].absent  # Reads as None, which is the one way to say it.
            strategy = strategy.filter(lambda value, unset=unset: value != unset)
        values[field.name] = strategy
    return st.builds(record, **values)


ANY_RECORD = st.sampled_from([codec.record for codec in CODECS]).flatmap(_records)


@given(ANY_RECORD)
def test_a_record_reads_back_as_it_was_written(record: MetadataRecord) -> None:
    assert decode_record(encode_record(record)) == record


@given(record=ANY_RECORD, data=st.data())
def test_a_record_cut_short_is_refused(record: MetadataRecord, data: st.DataObject) -> None:
    encoded = encode_record(record)
    with pytest.raises(StorageError):
        decode_record(encoded[: data.draw(st.integers(0, len(encoded) - 1))])


@given(st.binary())
def test_any_bytes_are_a_record_or_refused_with_one_kind_of_error(encoded: bytes) -> None:
    with contextlib.suppress(StorageError):
        decode_record(encoded)


def test_what_an_older_version_did_not_have_gets_its_default() -> None:
    assert decode_record(
        bytes.fromhex("01030000000000" + T2.hex + "010101010000000100000000" + 8 * "0" + "00")
    ) == (
        PartitionRecord(partition_id=0, topic_id=T2, replicas=(), isr=(), leader=1, leader_epoch=0)
    )


@pytest.mark.parametrize(
    "encoded",
    [
        pytest.param("010d0000", id="unknown type"),
        pytest.param("01140100", id="unknown version"),
        pytest.param("02140000", id="unknown frame"),
        pytest.param("0114000000", id="bytes left over"),
        pytest.param(
            "01050000000001" + T2.hex + "010605020000000300", id="a tag of a newer version"
        ),
    ],
)
def test_what_is_not_known_is_refused_rather_than_skipped(encoded: str) -> None:
    with pytest.raises(StorageError):
        decode_record(bytes.fromhex(encoded))


def test_an_array_may_end_exactly_at_the_end_of_its_field() -> None:
    assert array(INT8).read(bytes([1]), 0, 1) == ((), 1)
    assert array(INT8).read(bytes([3, 7, 8]), 0, 3) == ((7, 8), 3)
    with pytest.raises(ProtocolError):
        array(INT8).read(bytes([3, 7, 8]), 0, 2)
