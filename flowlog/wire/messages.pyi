"""Types of the message classes; written by `python -m tests.wire.message_stubs`."""

from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

from .schema import Direction, FieldSchema

Bytes = bytes | bytearray | memoryview

RETIRED_FIELD_VERSIONS: Mapping[tuple[str, str], tuple[int, ...]]

def message_classes(name: str, direction: Direction) -> Mapping[str, type[Any]]: ...
def message_class(name: str, direction: Direction) -> type[Any]: ...
def request_class(api_key: int) -> type[Any]: ...
def fields_of_all_versions(
    name: str, direction: Direction
) -> Mapping[str, Mapping[str, FieldSchema]]: ...

class aborted_txn:
    class data:
        class AbortedTxn:
            producer_id: int
            first_offset: int
            last_offset: int
            last_stable_offset: int
            def __init__(self, *, producer_id: int = ..., first_offset: int = ..., last_offset: int = ..., last_stable_offset: int = ...) -> None: ...
    AbortedTxn = aborted_txn.data.AbortedTxn

class add_offsets_to_txn:
    class request:
        class AddOffsetsToTxnRequest:
            transactional_id: str
            producer_id: int
            producer_epoch: int
            group_id: str
            def __init__(self, *, transactional_id: str = ..., producer_id: int = ..., producer_epoch: int = ..., group_id: str = ...) -> None: ...
    class response:
        class AddOffsetsToTxnResponse:
            throttle_time_ms: int
            error_code: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ...) -> None: ...
    AddOffsetsToTxnRequest = add_offsets_to_txn.request.AddOffsetsToTxnRequest
    AddOffsetsToTxnResponse = add_offsets_to_txn.response.AddOffsetsToTxnResponse

class add_partitions_to_txn:
    class request:
        class AddPartitionsToTxnTopic:
            name: str
            partitions: Sequence[int]
            def __init__(self, *, name: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class AddPartitionsToTxnTransaction:
            transactional_id: str
            producer_id: int
            producer_epoch: int
            verify_only: bool
            topics: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTopic]
            def __init__(self, *, transactional_id: str = ..., producer_id: int = ..., producer_epoch: int = ..., verify_only: bool = ..., topics: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTopic] = ...) -> None: ...
        class AddPartitionsToTxnRequest:
            transactions: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTransaction]
            v3_and_below_transactional_id: str
            v3_and_below_producer_id: int
            v3_and_below_producer_epoch: int
            v3_and_below_topics: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTopic]
            def __init__(self, *, transactions: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTransaction] = ..., v3_and_below_transactional_id: str = ..., v3_and_below_producer_id: int = ..., v3_and_below_producer_epoch: int = ..., v3_and_below_topics: Sequence[add_partitions_to_txn.request.AddPartitionsToTxnTopic] = ...) -> None: ...
    class response:
        class AddPartitionsToTxnPartitionResult:
            partition_index: int
            partition_error_code: int
            def __init__(self, *, partition_index: int = ..., partition_error_code: int = ...) -> None: ...
        class AddPartitionsToTxnTopicResult:
            name: str
            results_by_partition: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnPartitionResult]
            def __init__(self, *, name: str = ..., results_by_partition: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnPartitionResult] = ...) -> None: ...
        class AddPartitionsToTxnResult:
            transactional_id: str
            topic_results: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnTopicResult]
            def __init__(self, *, transactional_id: str = ..., topic_results: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnTopicResult] = ...) -> None: ...
        class AddPartitionsToTxnResponse:
            throttle_time_ms: int
            error_code: int
            results_by_transaction: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnResult]
            results_by_topic_v3_and_below: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., results_by_transaction: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnResult] = ..., results_by_topic_v3_and_below: Sequence[add_partitions_to_txn.response.AddPartitionsToTxnTopicResult] = ...) -> None: ...
    AddPartitionsToTxnTopic = add_partitions_to_txn.request.AddPartitionsToTxnTopic
    AddPartitionsToTxnTransaction = add_partitions_to_txn.request.AddPartitionsToTxnTransaction
    AddPartitionsToTxnRequest = add_partitions_to_txn.request.AddPartitionsToTxnRequest
    AddPartitionsToTxnPartitionResult = add_partitions_to_txn.response.AddPartitionsToTxnPartitionResult
    AddPartitionsToTxnTopicResult = add_partitions_to_txn.response.AddPartitionsToTxnTopicResult
    AddPartitionsToTxnResult = add_partitions_to_txn.response.AddPartitionsToTxnResult
    AddPartitionsToTxnResponse = add_partitions_to_txn.response.AddPartitionsToTxnResponse

class add_raft_voter:
    class request:
        class Listener:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class AddRaftVoterRequest:
            cluster_id: str | None
            timeout_ms: int
            voter_id: int
            voter_directory_id: UUID | None
            listeners: Sequence[add_raft_voter.request.Listener]
            ack_when_committed: bool
            def __init__(self, *, cluster_id: str | None = ..., timeout_ms: int = ..., voter_id: int = ..., voter_directory_id: UUID | None = ..., listeners: Sequence[add_raft_voter.request.Listener] = ..., ack_when_committed: bool = ...) -> None: ...
    class response:
        class AddRaftVoterResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    Listener = add_raft_voter.request.Listener
    AddRaftVoterRequest = add_raft_voter.request.AddRaftVoterRequest
    AddRaftVoterResponse = add_raft_voter.response.AddRaftVoterResponse

class allocate_producer_ids:
    class request:
        class AllocateProducerIdsRequest:
            broker_id: int
            broker_epoch: int
            def __init__(self, *, broker_id: int = ..., broker_epoch: int = ...) -> None: ...
    class response:
        class AllocateProducerIdsResponse:
            throttle_time_ms: int
            error_code: int
            producer_id_start: int
            producer_id_len: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., producer_id_start: int = ..., producer_id_len: int = ...) -> None: ...
    AllocateProducerIdsRequest = allocate_producer_ids.request.AllocateProducerIdsRequest
    AllocateProducerIdsResponse = allocate_producer_ids.response.AllocateProducerIdsResponse

class alter_client_quotas:
    class request:
        class EntityData:
            entity_type: str
            entity_name: str | None
            def __init__(self, *, entity_type: str = ..., entity_name: str | None = ...) -> None: ...
        class OpData:
            key: str
            value: float
            remove: bool
            def __init__(self, *, key: str = ..., value: float = ..., remove: bool = ...) -> None: ...
        class EntryData:
            entity: Sequence[alter_client_quotas.request.EntityData]
            ops: Sequence[alter_client_quotas.request.OpData]
            def __init__(self, *, entity: Sequence[alter_client_quotas.request.EntityData] = ..., ops: Sequence[alter_client_quotas.request.OpData] = ...) -> None: ...
        class AlterClientQuotasRequest:
            entries: Sequence[alter_client_quotas.request.EntryData]
            validate_only: bool
            def __init__(self, *, entries: Sequence[alter_client_quotas.request.EntryData] = ..., validate_only: bool = ...) -> None: ...
    class response:
        class EntityData:
            entity_type: str
            entity_name: str | None
            def __init__(self, *, entity_type: str = ..., entity_name: str | None = ...) -> None: ...
        class EntryData:
            error_code: int
            error_message: str | None
            entity: Sequence[alter_client_quotas.response.EntityData]
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., entity: Sequence[alter_client_quotas.response.EntityData] = ...) -> None: ...
        class AlterClientQuotasResponse:
            throttle_time_ms: int
            entries: Sequence[alter_client_quotas.response.EntryData]
            def __init__(self, *, throttle_time_ms: int = ..., entries: Sequence[alter_client_quotas.response.EntryData] = ...) -> None: ...
    OpData = alter_client_quotas.request.OpData
    AlterClientQuotasRequest = alter_client_quotas.request.AlterClientQuotasRequest
    AlterClientQuotasResponse = alter_client_quotas.response.AlterClientQuotasResponse

class alter_configs:
    class request:
        class AlterableConfig:
            name: str
            value: str | None
            def __init__(self, *, name: str = ..., value: str | None = ...) -> None: ...
        class AlterConfigsResource:
            resource_type: int
            resource_name: str
            configs: Sequence[alter_configs.request.AlterableConfig]
            def __init__(self, *, resource_type: int = ..., resource_name: str = ..., configs: Sequence[alter_configs.request.AlterableConfig] = ...) -> None: ...
        class AlterConfigsRequest:
            resources: Sequence[alter_configs.request.AlterConfigsResource]
            validate_only: bool
            def __init__(self, *, resources: Sequence[alter_configs.request.AlterConfigsResource] = ..., validate_only: bool = ...) -> None: ...
    class response:
        class AlterConfigsResourceResponse:
            error_code: int
            error_message: str | None
            resource_type: int
            resource_name: str
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., resource_type: int = ..., resource_name: str = ...) -> None: ...
        class AlterConfigsResponse:
            throttle_time_ms: int
            responses: Sequence[alter_configs.response.AlterConfigsResourceResponse]
            def __init__(self, *, throttle_time_ms: int = ..., responses: Sequence[alter_configs.response.AlterConfigsResourceResponse] = ...) -> None: ...
    AlterableConfig = alter_configs.request.AlterableConfig
    AlterConfigsResource = alter_configs.request.AlterConfigsResource
    AlterConfigsRequest = alter_configs.request.AlterConfigsRequest
    AlterConfigsResourceResponse = alter_configs.response.AlterConfigsResourceResponse
    AlterConfigsResponse = alter_configs.response.AlterConfigsResponse

class alter_partition:
    class request:
        class BrokerState:
            broker_id: int
            broker_epoch: int
            def __init__(self, *, broker_id: int = ..., broker_epoch: int = ...) -> None: ...
        class PartitionData:
            partition_index: int
            leader_epoch: int
            new_isr_with_epochs: Sequence[alter_partition.request.BrokerState]
            leader_recovery_state: int
            partition_epoch: int
            new_isr: Sequence[int]
            def __init__(self, *, partition_index: int = ..., leader_epoch: int = ..., new_isr_with_epochs: Sequence[alter_partition.request.BrokerState] = ..., leader_recovery_state: int = ..., partition_epoch: int = ..., new_isr: Sequence[int] = ...) -> None: ...
        class TopicData:
            topic_id: UUID | None
            partitions: Sequence[alter_partition.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[alter_partition.request.PartitionData] = ...) -> None: ...
        class AlterPartitionRequest:
            broker_id: int
            broker_epoch: int
            topics: Sequence[alter_partition.request.TopicData]
            def __init__(self, *, broker_id: int = ..., broker_epoch: int = ..., topics: Sequence[alter_partition.request.TopicData] = ...) -> None: ...
    class response:
        class PartitionData:
            partition_index: int
            error_code: int
            leader_id: int
            leader_epoch: int
            isr: Sequence[int]
            leader_recovery_state: int
            partition_epoch: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., leader_id: int = ..., leader_epoch: int = ..., isr: Sequence[int] = ..., leader_recovery_state: int = ..., partition_epoch: int = ...) -> None: ...
        class TopicData:
            topic_id: UUID | None
            partitions: Sequence[alter_partition.response.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[alter_partition.response.PartitionData] = ...) -> None: ...
        class AlterPartitionResponse:
            throttle_time_ms: int
            error_code: int
            topics: Sequence[alter_partition.response.TopicData]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., topics: Sequence[alter_partition.response.TopicData] = ...) -> None: ...
    BrokerState = alter_partition.request.BrokerState
    AlterPartitionRequest = alter_partition.request.AlterPartitionRequest
    AlterPartitionResponse = alter_partition.response.AlterPartitionResponse

class alter_partition_reassignments:
    class request:
        class ReassignablePartition:
            partition_index: int
            replicas: Sequence[int] | None
            def __init__(self, *, partition_index: int = ..., replicas: Sequence[int] | None = ...) -> None: ...
        class ReassignableTopic:
            name: str
            partitions: Sequence[alter_partition_reassignments.request.ReassignablePartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[alter_partition_reassignments.request.ReassignablePartition] = ...) -> None: ...
        class AlterPartitionReassignmentsRequest:
            timeout_ms: int
            allow_replication_factor_change: bool
            topics: Sequence[alter_partition_reassignments.request.ReassignableTopic]
            def __init__(self, *, timeout_ms: int = ..., allow_replication_factor_change: bool = ..., topics: Sequence[alter_partition_reassignments.request.ReassignableTopic] = ...) -> None: ...
    class response:
        class ReassignablePartitionResponse:
            partition_index: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class ReassignableTopicResponse:
            name: str
            partitions: Sequence[alter_partition_reassignments.response.ReassignablePartitionResponse]
            def __init__(self, *, name: str = ..., partitions: Sequence[alter_partition_reassignments.response.ReassignablePartitionResponse] = ...) -> None: ...
        class AlterPartitionReassignmentsResponse:
            throttle_time_ms: int
            allow_replication_factor_change: bool
            error_code: int
            error_message: str | None
            responses: Sequence[alter_partition_reassignments.response.ReassignableTopicResponse]
            def __init__(self, *, throttle_time_ms: int = ..., allow_replication_factor_change: bool = ..., error_code: int = ..., error_message: str | None = ..., responses: Sequence[alter_partition_reassignments.response.ReassignableTopicResponse] = ...) -> None: ...
    ReassignablePartition = alter_partition_reassignments.request.ReassignablePartition
    ReassignableTopic = alter_partition_reassignments.request.ReassignableTopic
    AlterPartitionReassignmentsRequest = alter_partition_reassignments.request.AlterPartitionReassignmentsRequest
    ReassignablePartitionResponse = alter_partition_reassignments.response.ReassignablePartitionResponse
    ReassignableTopicResponse = alter_partition_reassignments.response.ReassignableTopicResponse
    AlterPartitionReassignmentsResponse = alter_partition_reassignments.response.AlterPartitionReassignmentsResponse

class alter_replica_log_dirs:
    class request:
        class AlterReplicaLogDirTopic:
            name: str
            partitions: Sequence[int]
            def __init__(self, *, name: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class AlterReplicaLogDir:
            path: str
            topics: Sequence[alter_replica_log_dirs.request.AlterReplicaLogDirTopic]
            def __init__(self, *, path: str = ..., topics: Sequence[alter_replica_log_dirs.request.AlterReplicaLogDirTopic] = ...) -> None: ...
        class AlterReplicaLogDirsRequest:
            dirs: Sequence[alter_replica_log_dirs.request.AlterReplicaLogDir]
            def __init__(self, *, dirs: Sequence[alter_replica_log_dirs.request.AlterReplicaLogDir] = ...) -> None: ...
    class response:
        class AlterReplicaLogDirPartitionResult:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class AlterReplicaLogDirTopicResult:
            topic_name: str
            partitions: Sequence[alter_replica_log_dirs.response.AlterReplicaLogDirPartitionResult]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[alter_replica_log_dirs.response.AlterReplicaLogDirPartitionResult] = ...) -> None: ...
        class AlterReplicaLogDirsResponse:
            throttle_time_ms: int
            results: Sequence[alter_replica_log_dirs.response.AlterReplicaLogDirTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[alter_replica_log_dirs.response.AlterReplicaLogDirTopicResult] = ...) -> None: ...
    AlterReplicaLogDirTopic = alter_replica_log_dirs.request.AlterReplicaLogDirTopic
    AlterReplicaLogDir = alter_replica_log_dirs.request.AlterReplicaLogDir
    AlterReplicaLogDirsRequest = alter_replica_log_dirs.request.AlterReplicaLogDirsRequest
    AlterReplicaLogDirPartitionResult = alter_replica_log_dirs.response.AlterReplicaLogDirPartitionResult
    AlterReplicaLogDirTopicResult = alter_replica_log_dirs.response.AlterReplicaLogDirTopicResult
    AlterReplicaLogDirsResponse = alter_replica_log_dirs.response.AlterReplicaLogDirsResponse

class alter_share_group_offsets:
    class request:
        class AlterShareGroupOffsetsRequestPartition:
            partition_index: int
            start_offset: int
            def __init__(self, *, partition_index: int = ..., start_offset: int = ...) -> None: ...
        class AlterShareGroupOffsetsRequestTopic:
            topic_name: str
            partitions: Sequence[alter_share_group_offsets.request.AlterShareGroupOffsetsRequestPartition]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[alter_share_group_offsets.request.AlterShareGroupOffsetsRequestPartition] = ...) -> None: ...
        class AlterShareGroupOffsetsRequest:
            group_id: str
            topics: Sequence[alter_share_group_offsets.request.AlterShareGroupOffsetsRequestTopic]
            def __init__(self, *, group_id: str = ..., topics: Sequence[alter_share_group_offsets.request.AlterShareGroupOffsetsRequestTopic] = ...) -> None: ...
    class response:
        class AlterShareGroupOffsetsResponsePartition:
            partition_index: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class AlterShareGroupOffsetsResponseTopic:
            topic_name: str
            topic_id: UUID | None
            partitions: Sequence[alter_share_group_offsets.response.AlterShareGroupOffsetsResponsePartition]
            def __init__(self, *, topic_name: str = ..., topic_id: UUID | None = ..., partitions: Sequence[alter_share_group_offsets.response.AlterShareGroupOffsetsResponsePartition] = ...) -> None: ...
        class AlterShareGroupOffsetsResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            responses: Sequence[alter_share_group_offsets.response.AlterShareGroupOffsetsResponseTopic]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., responses: Sequence[alter_share_group_offsets.response.AlterShareGroupOffsetsResponseTopic] = ...) -> None: ...
    AlterShareGroupOffsetsRequestPartition = alter_share_group_offsets.request.AlterShareGroupOffsetsRequestPartition
    AlterShareGroupOffsetsRequestTopic = alter_share_group_offsets.request.AlterShareGroupOffsetsRequestTopic
    AlterShareGroupOffsetsRequest = alter_share_group_offsets.request.AlterShareGroupOffsetsRequest
    AlterShareGroupOffsetsResponsePartition = alter_share_group_offsets.response.AlterShareGroupOffsetsResponsePartition
    AlterShareGroupOffsetsResponseTopic = alter_share_group_offsets.response.AlterShareGroupOffsetsResponseTopic
    AlterShareGroupOffsetsResponse = alter_share_group_offsets.response.AlterShareGroupOffsetsResponse

class alter_user_scram_credentials:
    class request:
        class ScramCredentialDeletion:
            name: str
            mechanism: int
            def __init__(self, *, name: str = ..., mechanism: int = ...) -> None: ...
        class ScramCredentialUpsertion:
            name: str
            mechanism: int
            iterations: int
            salt: Bytes
            salted_password: Bytes
            def __init__(self, *, name: str = ..., mechanism: int = ..., iterations: int = ..., salt: Bytes = ..., salted_password: Bytes = ...) -> None: ...
        class AlterUserScramCredentialsRequest:
            deletions: Sequence[alter_user_scram_credentials.request.ScramCredentialDeletion]
            upsertions: Sequence[alter_user_scram_credentials.request.ScramCredentialUpsertion]
            def __init__(self, *, deletions: Sequence[alter_user_scram_credentials.request.ScramCredentialDeletion] = ..., upsertions: Sequence[alter_user_scram_credentials.request.ScramCredentialUpsertion] = ...) -> None: ...
    class response:
        class AlterUserScramCredentialsResult:
            user: str
            error_code: int
            error_message: str | None
            def __init__(self, *, user: str = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class AlterUserScramCredentialsResponse:
            throttle_time_ms: int
            results: Sequence[alter_user_scram_credentials.response.AlterUserScramCredentialsResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[alter_user_scram_credentials.response.AlterUserScramCredentialsResult] = ...) -> None: ...
    ScramCredentialDeletion = alter_user_scram_credentials.request.ScramCredentialDeletion
    ScramCredentialUpsertion = alter_user_scram_credentials.request.ScramCredentialUpsertion
    AlterUserScramCredentialsRequest = alter_user_scram_credentials.request.AlterUserScramCredentialsRequest
    AlterUserScramCredentialsResult = alter_user_scram_credentials.response.AlterUserScramCredentialsResult
    AlterUserScramCredentialsResponse = alter_user_scram_credentials.response.AlterUserScramCredentialsResponse

class api_versions:
    class request:
        class ApiVersionsRequest:
            client_software_name: str
            client_software_version: str
            cluster_id: str | None
            node_id: int
            def __init__(self, *, client_software_name: str = ..., client_software_version: str = ..., cluster_id: str | None = ..., node_id: int = ...) -> None: ...
    class response:
        class ApiVersion:
            api_key: int
            min_version: int
            max_version: int
            def __init__(self, *, api_key: int = ..., min_version: int = ..., max_version: int = ...) -> None: ...
        class SupportedFeatureKey:
            name: str
            min_version: int
            max_version: int
            def __init__(self, *, name: str = ..., min_version: int = ..., max_version: int = ...) -> None: ...
        class FinalizedFeatureKey:
            name: str
            max_version_level: int
            min_version_level: int
            def __init__(self, *, name: str = ..., max_version_level: int = ..., min_version_level: int = ...) -> None: ...
        class ApiVersionsResponse:
            error_code: int
            api_keys: Sequence[api_versions.response.ApiVersion]
            throttle_time_ms: int
            supported_features: Sequence[api_versions.response.SupportedFeatureKey]
            finalized_features_epoch: int
            finalized_features: Sequence[api_versions.response.FinalizedFeatureKey]
            zk_migration_ready: bool
            def __init__(self, *, error_code: int = ..., api_keys: Sequence[api_versions.response.ApiVersion] = ..., throttle_time_ms: int = ..., supported_features: Sequence[api_versions.response.SupportedFeatureKey] = ..., finalized_features_epoch: int = ..., finalized_features: Sequence[api_versions.response.FinalizedFeatureKey] = ..., zk_migration_ready: bool = ...) -> None: ...
    ApiVersionsRequest = api_versions.request.ApiVersionsRequest
    ApiVersion = api_versions.response.ApiVersion
    SupportedFeatureKey = api_versions.response.SupportedFeatureKey
    FinalizedFeatureKey = api_versions.response.FinalizedFeatureKey
    ApiVersionsResponse = api_versions.response.ApiVersionsResponse

class assign_replicas_to_dirs:
    class request:
        class PartitionData:
            partition_index: int
            def __init__(self, *, partition_index: int = ...) -> None: ...
        class TopicData:
            topic_id: UUID | None
            partitions: Sequence[assign_replicas_to_dirs.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[assign_replicas_to_dirs.request.PartitionData] = ...) -> None: ...
        class DirectoryData:
            id_: UUID | None
            topics: Sequence[assign_replicas_to_dirs.request.TopicData]
            def __init__(self, *, id_: UUID | None = ..., topics: Sequence[assign_replicas_to_dirs.request.TopicData] = ...) -> None: ...
        class AssignReplicasToDirsRequest:
            broker_id: int
            broker_epoch: int
            directories: Sequence[assign_replicas_to_dirs.request.DirectoryData]
            def __init__(self, *, broker_id: int = ..., broker_epoch: int = ..., directories: Sequence[assign_replicas_to_dirs.request.DirectoryData] = ...) -> None: ...
    class response:
        class PartitionData:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class TopicData:
            topic_id: UUID | None
            partitions: Sequence[assign_replicas_to_dirs.response.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[assign_replicas_to_dirs.response.PartitionData] = ...) -> None: ...
        class DirectoryData:
            id_: UUID | None
            topics: Sequence[assign_replicas_to_dirs.response.TopicData]
            def __init__(self, *, id_: UUID | None = ..., topics: Sequence[assign_replicas_to_dirs.response.TopicData] = ...) -> None: ...
        class AssignReplicasToDirsResponse:
            throttle_time_ms: int
            error_code: int
            directories: Sequence[assign_replicas_to_dirs.response.DirectoryData]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., directories: Sequence[assign_replicas_to_dirs.response.DirectoryData] = ...) -> None: ...
    AssignReplicasToDirsRequest = assign_replicas_to_dirs.request.AssignReplicasToDirsRequest
    AssignReplicasToDirsResponse = assign_replicas_to_dirs.response.AssignReplicasToDirsResponse

class begin_quorum_epoch:
    class request:
        class PartitionData:
            partition_index: int
            voter_directory_id: UUID | None
            leader_id: int
            leader_epoch: int
            def __init__(self, *, partition_index: int = ..., voter_directory_id: UUID | None = ..., leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[begin_quorum_epoch.request.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[begin_quorum_epoch.request.PartitionData] = ...) -> None: ...
        class LeaderEndpoint:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class BeginQuorumEpochRequest:
            cluster_id: str | None
            voter_id: int
            topics: Sequence[begin_quorum_epoch.request.TopicData]
            leader_endpoints: Sequence[begin_quorum_epoch.request.LeaderEndpoint]
            def __init__(self, *, cluster_id: str | None = ..., voter_id: int = ..., topics: Sequence[begin_quorum_epoch.request.TopicData] = ..., leader_endpoints: Sequence[begin_quorum_epoch.request.LeaderEndpoint] = ...) -> None: ...
    class response:
        class PartitionData:
            partition_index: int
            error_code: int
            leader_id: int
            leader_epoch: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[begin_quorum_epoch.response.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[begin_quorum_epoch.response.PartitionData] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ...) -> None: ...
        class BeginQuorumEpochResponse:
            error_code: int
            topics: Sequence[begin_quorum_epoch.response.TopicData]
            node_endpoints: Sequence[begin_quorum_epoch.response.NodeEndpoint]
            def __init__(self, *, error_code: int = ..., topics: Sequence[begin_quorum_epoch.response.TopicData] = ..., node_endpoints: Sequence[begin_quorum_epoch.response.NodeEndpoint] = ...) -> None: ...
    LeaderEndpoint = begin_quorum_epoch.request.LeaderEndpoint
    BeginQuorumEpochRequest = begin_quorum_epoch.request.BeginQuorumEpochRequest
    NodeEndpoint = begin_quorum_epoch.response.NodeEndpoint
    BeginQuorumEpochResponse = begin_quorum_epoch.response.BeginQuorumEpochResponse

class broker_heartbeat:
    class request:
        class BrokerHeartbeatRequest:
            broker_id: int
            broker_epoch: int
            current_metadata_offset: int
            want_fence: bool
            want_shut_down: bool
            offline_log_dirs: Sequence[UUID | None]
            cordoned_log_dirs: Sequence[UUID | None] | None
            links: Bytes
            def __init__(self, *, broker_id: int = ..., broker_epoch: int = ..., current_metadata_offset: int = ..., want_fence: bool = ..., want_shut_down: bool = ..., offline_log_dirs: Sequence[UUID | None] = ..., cordoned_log_dirs: Sequence[UUID | None] | None = ..., links: Bytes = ...) -> None: ...
    class response:
        class BrokerHeartbeatResponse:
            throttle_time_ms: int
            error_code: int
            is_caught_up: bool
            is_fenced: bool
            should_shut_down: bool
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., is_caught_up: bool = ..., is_fenced: bool = ..., should_shut_down: bool = ...) -> None: ...
    BrokerHeartbeatRequest = broker_heartbeat.request.BrokerHeartbeatRequest
    BrokerHeartbeatResponse = broker_heartbeat.response.BrokerHeartbeatResponse

class broker_registration:
    class request:
        class Listener:
            name: str
            host: str
            port: int
            security_protocol: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ..., security_protocol: int = ...) -> None: ...
        class Feature:
            name: str
            min_supported_version: int
            max_supported_version: int
            def __init__(self, *, name: str = ..., min_supported_version: int = ..., max_supported_version: int = ...) -> None: ...
        class BrokerRegistrationRequest:
            broker_id: int
            cluster_id: str
            incarnation_id: UUID | None
            listeners: Sequence[broker_registration.request.Listener]
            features: Sequence[broker_registration.request.Feature]
            rack: str | None
            is_migrating_zk_broker: bool
            log_dirs: Sequence[UUID | None]
            previous_broker_epoch: int
            def __init__(self, *, broker_id: int = ..., cluster_id: str = ..., incarnation_id: UUID | None = ..., listeners: Sequence[broker_registration.request.Listener] = ..., features: Sequence[broker_registration.request.Feature] = ..., rack: str | None = ..., is_migrating_zk_broker: bool = ..., log_dirs: Sequence[UUID | None] = ..., previous_broker_epoch: int = ...) -> None: ...
    class response:
        class BrokerRegistrationResponse:
            throttle_time_ms: int
            error_code: int
            broker_epoch: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., broker_epoch: int = ...) -> None: ...
    Listener = broker_registration.request.Listener
    Feature = broker_registration.request.Feature
    BrokerRegistrationRequest = broker_registration.request.BrokerRegistrationRequest
    BrokerRegistrationResponse = broker_registration.response.BrokerRegistrationResponse

class consumer_group_describe:
    class request:
        class ConsumerGroupDescribeRequest:
            group_ids: Sequence[str]
            include_authorized_operations: bool
            def __init__(self, *, group_ids: Sequence[str] = ..., include_authorized_operations: bool = ...) -> None: ...
    class response:
        class TopicPartitions:
            topic_id: UUID | None
            topic_name: str
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., topic_name: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class Assignment:
            topic_partitions: Sequence[consumer_group_describe.response.TopicPartitions]
            def __init__(self, *, topic_partitions: Sequence[consumer_group_describe.response.TopicPartitions] = ...) -> None: ...
        class Member:
            member_id: str
            instance_id: str | None
            rack_id: str | None
            member_epoch: int
            client_id: str
            client_host: str
            subscribed_topic_names: Sequence[str]
            subscribed_topic_regex: str | None
            assignment: consumer_group_describe.response.Assignment
            target_assignment: consumer_group_describe.response.Assignment
            member_type: int
            def __init__(self, *, member_id: str = ..., instance_id: str | None = ..., rack_id: str | None = ..., member_epoch: int = ..., client_id: str = ..., client_host: str = ..., subscribed_topic_names: Sequence[str] = ..., subscribed_topic_regex: str | None = ..., assignment: consumer_group_describe.response.Assignment = ..., target_assignment: consumer_group_describe.response.Assignment = ..., member_type: int = ...) -> None: ...
        class DescribedGroup:
            error_code: int
            error_message: str | None
            group_id: str
            group_state: str
            group_epoch: int
            assignment_epoch: int
            assignor_name: str
            members: Sequence[consumer_group_describe.response.Member]
            authorized_operations: int
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., group_id: str = ..., group_state: str = ..., group_epoch: int = ..., assignment_epoch: int = ..., assignor_name: str = ..., members: Sequence[consumer_group_describe.response.Member] = ..., authorized_operations: int = ...) -> None: ...
        class ConsumerGroupDescribeResponse:
            throttle_time_ms: int
            groups: Sequence[consumer_group_describe.response.DescribedGroup]
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[consumer_group_describe.response.DescribedGroup] = ...) -> None: ...
    ConsumerGroupDescribeRequest = consumer_group_describe.request.ConsumerGroupDescribeRequest
    TopicPartitions = consumer_group_describe.response.TopicPartitions
    Assignment = consumer_group_describe.response.Assignment
    Member = consumer_group_describe.response.Member
    DescribedGroup = consumer_group_describe.response.DescribedGroup
    ConsumerGroupDescribeResponse = consumer_group_describe.response.ConsumerGroupDescribeResponse

class consumer_group_heartbeat:
    class request:
        class TopicPartitions:
            topic_id: UUID | None
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[int] = ...) -> None: ...
        class ConsumerGroupHeartbeatRequest:
            group_id: str
            member_id: str
            member_epoch: int
            instance_id: str | None
            rack_id: str | None
            rebalance_timeout_ms: int
            subscribed_topic_names: Sequence[str] | None
            subscribed_topic_regex: str | None
            server_assignor: str | None
            topic_partitions: Sequence[consumer_group_heartbeat.request.TopicPartitions] | None
            def __init__(self, *, group_id: str = ..., member_id: str = ..., member_epoch: int = ..., instance_id: str | None = ..., rack_id: str | None = ..., rebalance_timeout_ms: int = ..., subscribed_topic_names: Sequence[str] | None = ..., subscribed_topic_regex: str | None = ..., server_assignor: str | None = ..., topic_partitions: Sequence[consumer_group_heartbeat.request.TopicPartitions] | None = ...) -> None: ...
    class response:
        class TopicPartitions:
            topic_id: UUID | None
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[int] = ...) -> None: ...
        class Assignment:
            topic_partitions: Sequence[consumer_group_heartbeat.response.TopicPartitions]
            def __init__(self, *, topic_partitions: Sequence[consumer_group_heartbeat.response.TopicPartitions] = ...) -> None: ...
        class ConsumerGroupHeartbeatResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            member_id: str | None
            member_epoch: int
            heartbeat_interval_ms: int
            assignment: consumer_group_heartbeat.response.Assignment | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., member_id: str | None = ..., member_epoch: int = ..., heartbeat_interval_ms: int = ..., assignment: consumer_group_heartbeat.response.Assignment | None = ...) -> None: ...
    ConsumerGroupHeartbeatRequest = consumer_group_heartbeat.request.ConsumerGroupHeartbeatRequest
    Assignment = consumer_group_heartbeat.response.Assignment
    ConsumerGroupHeartbeatResponse = consumer_group_heartbeat.response.ConsumerGroupHeartbeatResponse

class consumer_protocol_assignment:
    class data:
        class TopicPartition:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class ConsumerProtocolAssignment:
            assigned_partitions: Sequence[consumer_protocol_assignment.data.TopicPartition]
            user_data: Bytes | None
            def __init__(self, *, assigned_partitions: Sequence[consumer_protocol_assignment.data.TopicPartition] = ..., user_data: Bytes | None = ...) -> None: ...
    TopicPartition = consumer_protocol_assignment.data.TopicPartition
    ConsumerProtocolAssignment = consumer_protocol_assignment.data.ConsumerProtocolAssignment

class consumer_protocol_subscription:
    class data:
        class TopicPartition:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class ConsumerProtocolSubscription:
            topics: Sequence[str]
            user_data: Bytes | None
            owned_partitions: Sequence[consumer_protocol_subscription.data.TopicPartition]
            generation_id: int
            rack_id: str | None
            def __init__(self, *, topics: Sequence[str] = ..., user_data: Bytes | None = ..., owned_partitions: Sequence[consumer_protocol_subscription.data.TopicPartition] = ..., generation_id: int = ..., rack_id: str | None = ...) -> None: ...
    TopicPartition = consumer_protocol_subscription.data.TopicPartition
    ConsumerProtocolSubscription = consumer_protocol_subscription.data.ConsumerProtocolSubscription

class control_record_type_schema:
    class data:
        class ControlRecordTypeSchema:
            type_: int
            def __init__(self, *, type_: int = ...) -> None: ...
    ControlRecordTypeSchema = control_record_type_schema.data.ControlRecordTypeSchema

class controller_registration:
    class request:
        class Listener:
            name: str
            host: str
            port: int
            security_protocol: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ..., security_protocol: int = ...) -> None: ...
        class Feature:
            name: str
            min_supported_version: int
            max_supported_version: int
            def __init__(self, *, name: str = ..., min_supported_version: int = ..., max_supported_version: int = ...) -> None: ...
        class ControllerRegistrationRequest:
            controller_id: int
            incarnation_id: UUID | None
            zk_migration_ready: bool
            listeners: Sequence[controller_registration.request.Listener]
            features: Sequence[controller_registration.request.Feature]
            def __init__(self, *, controller_id: int = ..., incarnation_id: UUID | None = ..., zk_migration_ready: bool = ..., listeners: Sequence[controller_registration.request.Listener] = ..., features: Sequence[controller_registration.request.Feature] = ...) -> None: ...
    class response:
        class ControllerRegistrationResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    Listener = controller_registration.request.Listener
    Feature = controller_registration.request.Feature
    ControllerRegistrationRequest = controller_registration.request.ControllerRegistrationRequest
    ControllerRegistrationResponse = controller_registration.response.ControllerRegistrationResponse

class create_acls:
    class request:
        class AclCreation:
            resource_type: int
            resource_name: str
            resource_pattern_type: int
            principal: str
            host: str
            operation: int
            permission_type: int
            def __init__(self, *, resource_type: int = ..., resource_name: str = ..., resource_pattern_type: int = ..., principal: str = ..., host: str = ..., operation: int = ..., permission_type: int = ...) -> None: ...
        class CreateAclsRequest:
            creations: Sequence[create_acls.request.AclCreation]
            def __init__(self, *, creations: Sequence[create_acls.request.AclCreation] = ...) -> None: ...
    class response:
        class AclCreationResult:
            error_code: int
            error_message: str | None
            def __init__(self, *, error_code: int = ..., error_message: str | None = ...) -> None: ...
        class CreateAclsResponse:
            throttle_time_ms: int
            results: Sequence[create_acls.response.AclCreationResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[create_acls.response.AclCreationResult] = ...) -> None: ...
    AclCreation = create_acls.request.AclCreation
    CreateAclsRequest = create_acls.request.CreateAclsRequest
    AclCreationResult = create_acls.response.AclCreationResult
    CreateAclsResponse = create_acls.response.CreateAclsResponse

class create_delegation_token:
    class request:
        class CreatableRenewers:
            principal_type: str
            principal_name: str
            def __init__(self, *, principal_type: str = ..., principal_name: str = ...) -> None: ...
        class CreateDelegationTokenRequest:
            owner_principal_type: str | None
            owner_principal_name: str | None
            renewers: Sequence[create_delegation_token.request.CreatableRenewers]
            max_lifetime_ms: int
            def __init__(self, *, owner_principal_type: str | None = ..., owner_principal_name: str | None = ..., renewers: Sequence[create_delegation_token.request.CreatableRenewers] = ..., max_lifetime_ms: int = ...) -> None: ...
    class response:
        class CreateDelegationTokenResponse:
            error_code: int
            principal_type: str
            principal_name: str
            token_requester_principal_type: str
            token_requester_principal_name: str
            issue_timestamp_ms: int
            expiry_timestamp_ms: int
            max_timestamp_ms: int
            token_id: str
            hmac: Bytes
            throttle_time_ms: int
            def __init__(self, *, error_code: int = ..., principal_type: str = ..., principal_name: str = ..., token_requester_principal_type: str = ..., token_requester_principal_name: str = ..., issue_timestamp_ms: int = ..., expiry_timestamp_ms: int = ..., max_timestamp_ms: int = ..., token_id: str = ..., hmac: Bytes = ..., throttle_time_ms: int = ...) -> None: ...
    CreatableRenewers = create_delegation_token.request.CreatableRenewers
    CreateDelegationTokenRequest = create_delegation_token.request.CreateDelegationTokenRequest
    CreateDelegationTokenResponse = create_delegation_token.response.CreateDelegationTokenResponse

class create_partitions:
    class request:
        class CreatePartitionsAssignment:
            broker_ids: Sequence[int]
            def __init__(self, *, broker_ids: Sequence[int] = ...) -> None: ...
        class CreatePartitionsTopic:
            name: str
            count: int
            assignments: Sequence[create_partitions.request.CreatePartitionsAssignment] | None
            def __init__(self, *, name: str = ..., count: int = ..., assignments: Sequence[create_partitions.request.CreatePartitionsAssignment] | None = ...) -> None: ...
        class CreatePartitionsRequest:
            topics: Sequence[create_partitions.request.CreatePartitionsTopic]
            timeout_ms: int
            validate_only: bool
            def __init__(self, *, topics: Sequence[create_partitions.request.CreatePartitionsTopic] = ..., timeout_ms: int = ..., validate_only: bool = ...) -> None: ...
    class response:
        class CreatePartitionsTopicResult:
            name: str
            error_code: int
            error_message: str | None
            def __init__(self, *, name: str = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class CreatePartitionsResponse:
            throttle_time_ms: int
            results: Sequence[create_partitions.response.CreatePartitionsTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[create_partitions.response.CreatePartitionsTopicResult] = ...) -> None: ...
    CreatePartitionsAssignment = create_partitions.request.CreatePartitionsAssignment
    CreatePartitionsTopic = create_partitions.request.CreatePartitionsTopic
    CreatePartitionsRequest = create_partitions.request.CreatePartitionsRequest
    CreatePartitionsTopicResult = create_partitions.response.CreatePartitionsTopicResult
    CreatePartitionsResponse = create_partitions.response.CreatePartitionsResponse

class create_topics:
    class request:
        class CreatableReplicaAssignment:
            partition_index: int
            broker_ids: Sequence[int]
            def __init__(self, *, partition_index: int = ..., broker_ids: Sequence[int] = ...) -> None: ...
        class CreatableTopicConfig:
            name: str
            value: str | None
            def __init__(self, *, name: str = ..., value: str | None = ...) -> None: ...
        class CreatableTopic:
            name: str
            num_partitions: int
            replication_factor: int
            assignments: Sequence[create_topics.request.CreatableReplicaAssignment]
            configs: Sequence[create_topics.request.CreatableTopicConfig]
            def __init__(self, *, name: str = ..., num_partitions: int = ..., replication_factor: int = ..., assignments: Sequence[create_topics.request.CreatableReplicaAssignment] = ..., configs: Sequence[create_topics.request.CreatableTopicConfig] = ...) -> None: ...
        class CreateTopicsRequest:
            topics: Sequence[create_topics.request.CreatableTopic]
            timeout_ms: int
            validate_only: bool
            def __init__(self, *, topics: Sequence[create_topics.request.CreatableTopic] = ..., timeout_ms: int = ..., validate_only: bool = ...) -> None: ...
    class response:
        class CreatableTopicConfigs:
            name: str
            value: str | None
            read_only: bool
            config_source: int
            is_sensitive: bool
            def __init__(self, *, name: str = ..., value: str | None = ..., read_only: bool = ..., config_source: int = ..., is_sensitive: bool = ...) -> None: ...
        class CreatableTopicResult:
            name: str
            topic_id: UUID | None
            error_code: int
            error_message: str | None
            topic_config_error_code: int
            num_partitions: int
            replication_factor: int
            configs: Sequence[create_topics.response.CreatableTopicConfigs] | None
            def __init__(self, *, name: str = ..., topic_id: UUID | None = ..., error_code: int = ..., error_message: str | None = ..., topic_config_error_code: int = ..., num_partitions: int = ..., replication_factor: int = ..., configs: Sequence[create_topics.response.CreatableTopicConfigs] | None = ...) -> None: ...
        class CreateTopicsResponse:
            throttle_time_ms: int
            topics: Sequence[create_topics.response.CreatableTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[create_topics.response.CreatableTopicResult] = ...) -> None: ...
    CreatableReplicaAssignment = create_topics.request.CreatableReplicaAssignment
    CreatableTopicConfig = create_topics.request.CreatableTopicConfig
    CreatableTopic = create_topics.request.CreatableTopic
    CreateTopicsRequest = create_topics.request.CreateTopicsRequest
    CreatableTopicConfigs = create_topics.response.CreatableTopicConfigs
    CreatableTopicResult = create_topics.response.CreatableTopicResult
    CreateTopicsResponse = create_topics.response.CreateTopicsResponse

class default_principal_data:
    class data:
        class DefaultPrincipalData:
            type_: str
            name: str
            token_authenticated: bool
            def __init__(self, *, type_: str = ..., name: str = ..., token_authenticated: bool = ...) -> None: ...
    DefaultPrincipalData = default_principal_data.data.DefaultPrincipalData

class delete_acls:
    class request:
        class DeleteAclsFilter:
            resource_type_filter: int
            resource_name_filter: str | None
            pattern_type_filter: int
            principal_filter: str | None
            host_filter: str | None
            operation: int
            permission_type: int
            def __init__(self, *, resource_type_filter: int = ..., resource_name_filter: str | None = ..., pattern_type_filter: int = ..., principal_filter: str | None = ..., host_filter: str | None = ..., operation: int = ..., permission_type: int = ...) -> None: ...
        class DeleteAclsRequest:
            filters: Sequence[delete_acls.request.DeleteAclsFilter]
            def __init__(self, *, filters: Sequence[delete_acls.request.DeleteAclsFilter] = ...) -> None: ...
    class response:
        class DeleteAclsMatchingAcl:
            error_code: int
            error_message: str | None
            resource_type: int
            resource_name: str
            pattern_type: int
            principal: str
            host: str
            operation: int
            permission_type: int
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., resource_type: int = ..., resource_name: str = ..., pattern_type: int = ..., principal: str = ..., host: str = ..., operation: int = ..., permission_type: int = ...) -> None: ...
        class DeleteAclsFilterResult:
            error_code: int
            error_message: str | None
            matching_acls: Sequence[delete_acls.response.DeleteAclsMatchingAcl]
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., matching_acls: Sequence[delete_acls.response.DeleteAclsMatchingAcl] = ...) -> None: ...
        class DeleteAclsResponse:
            throttle_time_ms: int
            filter_results: Sequence[delete_acls.response.DeleteAclsFilterResult]
            def __init__(self, *, throttle_time_ms: int = ..., filter_results: Sequence[delete_acls.response.DeleteAclsFilterResult] = ...) -> None: ...
    DeleteAclsFilter = delete_acls.request.DeleteAclsFilter
    DeleteAclsRequest = delete_acls.request.DeleteAclsRequest
    DeleteAclsMatchingAcl = delete_acls.response.DeleteAclsMatchingAcl
    DeleteAclsFilterResult = delete_acls.response.DeleteAclsFilterResult
    DeleteAclsResponse = delete_acls.response.DeleteAclsResponse

class delete_groups:
    class request:
        class DeleteGroupsRequest:
            groups_names: Sequence[str]
            def __init__(self, *, groups_names: Sequence[str] = ...) -> None: ...
    class response:
        class DeletableGroupResult:
            group_id: str
            error_code: int
            error_message: str | None
            def __init__(self, *, group_id: str = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DeleteGroupsResponse:
            throttle_time_ms: int
            results: Sequence[delete_groups.response.DeletableGroupResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[delete_groups.response.DeletableGroupResult] = ...) -> None: ...
    DeleteGroupsRequest = delete_groups.request.DeleteGroupsRequest
    DeletableGroupResult = delete_groups.response.DeletableGroupResult
    DeleteGroupsResponse = delete_groups.response.DeleteGroupsResponse

class delete_records:
    class request:
        class DeleteRecordsPartition:
            partition_index: int
            offset: int
            def __init__(self, *, partition_index: int = ..., offset: int = ...) -> None: ...
        class DeleteRecordsTopic:
            name: str
            partitions: Sequence[delete_records.request.DeleteRecordsPartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[delete_records.request.DeleteRecordsPartition] = ...) -> None: ...
        class DeleteRecordsRequest:
            topics: Sequence[delete_records.request.DeleteRecordsTopic]
            timeout_ms: int
            def __init__(self, *, topics: Sequence[delete_records.request.DeleteRecordsTopic] = ..., timeout_ms: int = ...) -> None: ...
    class response:
        class DeleteRecordsPartitionResult:
            partition_index: int
            low_watermark: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., low_watermark: int = ..., error_code: int = ...) -> None: ...
        class DeleteRecordsTopicResult:
            name: str
            partitions: Sequence[delete_records.response.DeleteRecordsPartitionResult]
            def __init__(self, *, name: str = ..., partitions: Sequence[delete_records.response.DeleteRecordsPartitionResult] = ...) -> None: ...
        class DeleteRecordsResponse:
            throttle_time_ms: int
            topics: Sequence[delete_records.response.DeleteRecordsTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[delete_records.response.DeleteRecordsTopicResult] = ...) -> None: ...
    DeleteRecordsPartition = delete_records.request.DeleteRecordsPartition
    DeleteRecordsTopic = delete_records.request.DeleteRecordsTopic
    DeleteRecordsRequest = delete_records.request.DeleteRecordsRequest
    DeleteRecordsPartitionResult = delete_records.response.DeleteRecordsPartitionResult
    DeleteRecordsTopicResult = delete_records.response.DeleteRecordsTopicResult
    DeleteRecordsResponse = delete_records.response.DeleteRecordsResponse

class delete_share_group_offsets:
    class request:
        class DeleteShareGroupOffsetsRequestTopic:
            topic_name: str
            def __init__(self, *, topic_name: str = ...) -> None: ...
        class DeleteShareGroupOffsetsRequest:
            group_id: str
            topics: Sequence[delete_share_group_offsets.request.DeleteShareGroupOffsetsRequestTopic]
            def __init__(self, *, group_id: str = ..., topics: Sequence[delete_share_group_offsets.request.DeleteShareGroupOffsetsRequestTopic] = ...) -> None: ...
    class response:
        class DeleteShareGroupOffsetsResponseTopic:
            topic_name: str
            topic_id: UUID | None
            error_code: int
            error_message: str | None
            def __init__(self, *, topic_name: str = ..., topic_id: UUID | None = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DeleteShareGroupOffsetsResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            responses: Sequence[delete_share_group_offsets.response.DeleteShareGroupOffsetsResponseTopic]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., responses: Sequence[delete_share_group_offsets.response.DeleteShareGroupOffsetsResponseTopic] = ...) -> None: ...
    DeleteShareGroupOffsetsRequestTopic = delete_share_group_offsets.request.DeleteShareGroupOffsetsRequestTopic
    DeleteShareGroupOffsetsRequest = delete_share_group_offsets.request.DeleteShareGroupOffsetsRequest
    DeleteShareGroupOffsetsResponseTopic = delete_share_group_offsets.response.DeleteShareGroupOffsetsResponseTopic
    DeleteShareGroupOffsetsResponse = delete_share_group_offsets.response.DeleteShareGroupOffsetsResponse

class delete_share_group_state:
    class request:
        class PartitionData:
            partition: int
            def __init__(self, *, partition: int = ...) -> None: ...
        class DeleteStateData:
            topic_id: UUID | None
            partitions: Sequence[delete_share_group_state.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[delete_share_group_state.request.PartitionData] = ...) -> None: ...
        class DeleteShareGroupStateRequest:
            group_id: str
            topics: Sequence[delete_share_group_state.request.DeleteStateData]
            def __init__(self, *, group_id: str = ..., topics: Sequence[delete_share_group_state.request.DeleteStateData] = ...) -> None: ...
    class response:
        class PartitionResult:
            partition: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DeleteStateResult:
            topic_id: UUID | None
            partitions: Sequence[delete_share_group_state.response.PartitionResult]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[delete_share_group_state.response.PartitionResult] = ...) -> None: ...
        class DeleteShareGroupStateResponse:
            results: Sequence[delete_share_group_state.response.DeleteStateResult]
            def __init__(self, *, results: Sequence[delete_share_group_state.response.DeleteStateResult] = ...) -> None: ...
    PartitionData = delete_share_group_state.request.PartitionData
    DeleteStateData = delete_share_group_state.request.DeleteStateData
    DeleteShareGroupStateRequest = delete_share_group_state.request.DeleteShareGroupStateRequest
    PartitionResult = delete_share_group_state.response.PartitionResult
    DeleteStateResult = delete_share_group_state.response.DeleteStateResult
    DeleteShareGroupStateResponse = delete_share_group_state.response.DeleteShareGroupStateResponse

class delete_topics:
    class request:
        class DeleteTopicState:
            name: str | None
            topic_id: UUID | None
            def __init__(self, *, name: str | None = ..., topic_id: UUID | None = ...) -> None: ...
        class DeleteTopicsRequest:
            topics: Sequence[delete_topics.request.DeleteTopicState]
            timeout_ms: int
            topic_names: Sequence[str]
            def __init__(self, *, topics: Sequence[delete_topics.request.DeleteTopicState] = ..., timeout_ms: int = ..., topic_names: Sequence[str] = ...) -> None: ...
    class response:
        class DeletableTopicResult:
            name: str | None
            topic_id: UUID | None
            error_code: int
            error_message: str | None
            def __init__(self, *, name: str | None = ..., topic_id: UUID | None = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DeleteTopicsResponse:
            throttle_time_ms: int
            responses: Sequence[delete_topics.response.DeletableTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., responses: Sequence[delete_topics.response.DeletableTopicResult] = ...) -> None: ...
    DeleteTopicState = delete_topics.request.DeleteTopicState
    DeleteTopicsRequest = delete_topics.request.DeleteTopicsRequest
    DeletableTopicResult = delete_topics.response.DeletableTopicResult
    DeleteTopicsResponse = delete_topics.response.DeleteTopicsResponse

class describe_acls:
    class request:
        class DescribeAclsRequest:
            resource_type_filter: int
            resource_name_filter: str | None
            pattern_type_filter: int
            principal_filter: str | None
            host_filter: str | None
            operation: int
            permission_type: int
            def __init__(self, *, resource_type_filter: int = ..., resource_name_filter: str | None = ..., pattern_type_filter: int = ..., principal_filter: str | None = ..., host_filter: str | None = ..., operation: int = ..., permission_type: int = ...) -> None: ...
    class response:
        class AclDescription:
            principal: str
            host: str
            operation: int
            permission_type: int
            def __init__(self, *, principal: str = ..., host: str = ..., operation: int = ..., permission_type: int = ...) -> None: ...
        class DescribeAclsResource:
            resource_type: int
            resource_name: str
            pattern_type: int
            acls: Sequence[describe_acls.response.AclDescription]
            def __init__(self, *, resource_type: int = ..., resource_name: str = ..., pattern_type: int = ..., acls: Sequence[describe_acls.response.AclDescription] = ...) -> None: ...
        class DescribeAclsResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            resources: Sequence[describe_acls.response.DescribeAclsResource]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., resources: Sequence[describe_acls.response.DescribeAclsResource] = ...) -> None: ...
    DescribeAclsRequest = describe_acls.request.DescribeAclsRequest
    AclDescription = describe_acls.response.AclDescription
    DescribeAclsResource = describe_acls.response.DescribeAclsResource
    DescribeAclsResponse = describe_acls.response.DescribeAclsResponse

class describe_client_quotas:
    class request:
        class ComponentData:
            entity_type: str
            match_type: int
            match: str | None
            def __init__(self, *, entity_type: str = ..., match_type: int = ..., match: str | None = ...) -> None: ...
        class DescribeClientQuotasRequest:
            components: Sequence[describe_client_quotas.request.ComponentData]
            strict: bool
            def __init__(self, *, components: Sequence[describe_client_quotas.request.ComponentData] = ..., strict: bool = ...) -> None: ...
    class response:
        class EntityData:
            entity_type: str
            entity_name: str | None
            def __init__(self, *, entity_type: str = ..., entity_name: str | None = ...) -> None: ...
        class ValueData:
            key: str
            value: float
            def __init__(self, *, key: str = ..., value: float = ...) -> None: ...
        class EntryData:
            entity: Sequence[describe_client_quotas.response.EntityData]
            values: Sequence[describe_client_quotas.response.ValueData]
            def __init__(self, *, entity: Sequence[describe_client_quotas.response.EntityData] = ..., values: Sequence[describe_client_quotas.response.ValueData] = ...) -> None: ...
        class DescribeClientQuotasResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            entries: Sequence[describe_client_quotas.response.EntryData] | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., entries: Sequence[describe_client_quotas.response.EntryData] | None = ...) -> None: ...
    ComponentData = describe_client_quotas.request.ComponentData
    DescribeClientQuotasRequest = describe_client_quotas.request.DescribeClientQuotasRequest
    EntityData = describe_client_quotas.response.EntityData
    ValueData = describe_client_quotas.response.ValueData
    EntryData = describe_client_quotas.response.EntryData
    DescribeClientQuotasResponse = describe_client_quotas.response.DescribeClientQuotasResponse

class describe_cluster:
    class request:
        class DescribeClusterRequest:
            include_cluster_authorized_operations: bool
            endpoint_type: int
            include_fenced_brokers: bool
            include_flowlog_version: bool
            include_links: bool
            def __init__(self, *, include_cluster_authorized_operations: bool = ..., endpoint_type: int = ..., include_fenced_brokers: bool = ..., include_flowlog_version: bool = ..., include_links: bool = ...) -> None: ...
    class response:
        class DescribeClusterBroker:
            broker_id: int
            host: str
            port: int
            rack: str | None
            is_fenced: bool
            def __init__(self, *, broker_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ..., is_fenced: bool = ...) -> None: ...
        class DescribeClusterResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            endpoint_type: int
            cluster_id: str
            controller_id: int
            brokers: Sequence[describe_cluster.response.DescribeClusterBroker]
            cluster_authorized_operations: int
            flowlog_version: str
            links: Bytes
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., endpoint_type: int = ..., cluster_id: str = ..., controller_id: int = ..., brokers: Sequence[describe_cluster.response.DescribeClusterBroker] = ..., cluster_authorized_operations: int = ..., flowlog_version: str = ..., links: Bytes = ...) -> None: ...
    DescribeClusterRequest = describe_cluster.request.DescribeClusterRequest
    DescribeClusterBroker = describe_cluster.response.DescribeClusterBroker
    DescribeClusterResponse = describe_cluster.response.DescribeClusterResponse

class describe_configs:
    class request:
        class DescribeConfigsResource:
            resource_type: int
            resource_name: str
            configuration_keys: Sequence[str] | None
            def __init__(self, *, resource_type: int = ..., resource_name: str = ..., configuration_keys: Sequence[str] | None = ...) -> None: ...
        class DescribeConfigsRequest:
            resources: Sequence[describe_configs.request.DescribeConfigsResource]
            include_synonyms: bool
            include_documentation: bool
            def __init__(self, *, resources: Sequence[describe_configs.request.DescribeConfigsResource] = ..., include_synonyms: bool = ..., include_documentation: bool = ...) -> None: ...
    class response:
        class DescribeConfigsSynonym:
            name: str
            value: str | None
            source: int
            def __init__(self, *, name: str = ..., value: str | None = ..., source: int = ...) -> None: ...
        class DescribeConfigsResourceResult:
            name: str
            value: str | None
            read_only: bool
            config_source: int
            is_sensitive: bool
            synonyms: Sequence[describe_configs.response.DescribeConfigsSynonym]
            config_type: int
            documentation: str | None
            is_default: bool
            def __init__(self, *, name: str = ..., value: str | None = ..., read_only: bool = ..., config_source: int = ..., is_sensitive: bool = ..., synonyms: Sequence[describe_configs.response.DescribeConfigsSynonym] = ..., config_type: int = ..., documentation: str | None = ..., is_default: bool = ...) -> None: ...
        class DescribeConfigsResult:
            error_code: int
            error_message: str | None
            resource_type: int
            resource_name: str
            configs: Sequence[describe_configs.response.DescribeConfigsResourceResult]
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., resource_type: int = ..., resource_name: str = ..., configs: Sequence[describe_configs.response.DescribeConfigsResourceResult] = ...) -> None: ...
        class DescribeConfigsResponse:
            throttle_time_ms: int
            results: Sequence[describe_configs.response.DescribeConfigsResult]
            def __init__(self, *, throttle_time_ms: int = ..., results: Sequence[describe_configs.response.DescribeConfigsResult] = ...) -> None: ...
    DescribeConfigsResource = describe_configs.request.DescribeConfigsResource
    DescribeConfigsRequest = describe_configs.request.DescribeConfigsRequest
    DescribeConfigsSynonym = describe_configs.response.DescribeConfigsSynonym
    DescribeConfigsResourceResult = describe_configs.response.DescribeConfigsResourceResult
    DescribeConfigsResult = describe_configs.response.DescribeConfigsResult
    DescribeConfigsResponse = describe_configs.response.DescribeConfigsResponse

class describe_delegation_token:
    class request:
        class DescribeDelegationTokenOwner:
            principal_type: str
            principal_name: str
            def __init__(self, *, principal_type: str = ..., principal_name: str = ...) -> None: ...
        class DescribeDelegationTokenRequest:
            owners: Sequence[describe_delegation_token.request.DescribeDelegationTokenOwner] | None
            def __init__(self, *, owners: Sequence[describe_delegation_token.request.DescribeDelegationTokenOwner] | None = ...) -> None: ...
    class response:
        class DescribedDelegationTokenRenewer:
            principal_type: str
            principal_name: str
            def __init__(self, *, principal_type: str = ..., principal_name: str = ...) -> None: ...
        class DescribedDelegationToken:
            principal_type: str
            principal_name: str
            token_requester_principal_type: str
            token_requester_principal_name: str
            issue_timestamp: int
            expiry_timestamp: int
            max_timestamp: int
            token_id: str
            hmac: Bytes
            renewers: Sequence[describe_delegation_token.response.DescribedDelegationTokenRenewer]
            def __init__(self, *, principal_type: str = ..., principal_name: str = ..., token_requester_principal_type: str = ..., token_requester_principal_name: str = ..., issue_timestamp: int = ..., expiry_timestamp: int = ..., max_timestamp: int = ..., token_id: str = ..., hmac: Bytes = ..., renewers: Sequence[describe_delegation_token.response.DescribedDelegationTokenRenewer] = ...) -> None: ...
        class DescribeDelegationTokenResponse:
            error_code: int
            tokens: Sequence[describe_delegation_token.response.DescribedDelegationToken]
            throttle_time_ms: int
            def __init__(self, *, error_code: int = ..., tokens: Sequence[describe_delegation_token.response.DescribedDelegationToken] = ..., throttle_time_ms: int = ...) -> None: ...
    DescribeDelegationTokenOwner = describe_delegation_token.request.DescribeDelegationTokenOwner
    DescribeDelegationTokenRequest = describe_delegation_token.request.DescribeDelegationTokenRequest
    DescribedDelegationTokenRenewer = describe_delegation_token.response.DescribedDelegationTokenRenewer
    DescribedDelegationToken = describe_delegation_token.response.DescribedDelegationToken
    DescribeDelegationTokenResponse = describe_delegation_token.response.DescribeDelegationTokenResponse

class describe_groups:
    class request:
        class DescribeGroupsRequest:
            groups: Sequence[str]
            include_authorized_operations: bool
            def __init__(self, *, groups: Sequence[str] = ..., include_authorized_operations: bool = ...) -> None: ...
    class response:
        class DescribedGroupMember:
            member_id: str
            group_instance_id: str | None
            client_id: str
            client_host: str
            member_metadata: Bytes
            member_assignment: Bytes
            def __init__(self, *, member_id: str = ..., group_instance_id: str | None = ..., client_id: str = ..., client_host: str = ..., member_metadata: Bytes = ..., member_assignment: Bytes = ...) -> None: ...
        class DescribedGroup:
            error_code: int
            error_message: str | None
            group_id: str
            group_state: str
            protocol_type: str
            protocol_data: str
            members: Sequence[describe_groups.response.DescribedGroupMember]
            authorized_operations: int
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., group_id: str = ..., group_state: str = ..., protocol_type: str = ..., protocol_data: str = ..., members: Sequence[describe_groups.response.DescribedGroupMember] = ..., authorized_operations: int = ...) -> None: ...
        class DescribeGroupsResponse:
            throttle_time_ms: int
            groups: Sequence[describe_groups.response.DescribedGroup]
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[describe_groups.response.DescribedGroup] = ...) -> None: ...
    DescribeGroupsRequest = describe_groups.request.DescribeGroupsRequest
    DescribedGroupMember = describe_groups.response.DescribedGroupMember
    DescribedGroup = describe_groups.response.DescribedGroup
    DescribeGroupsResponse = describe_groups.response.DescribeGroupsResponse

class describe_log_dirs:
    class request:
        class DescribableLogDirTopic:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class DescribeLogDirsRequest:
            topics: Sequence[describe_log_dirs.request.DescribableLogDirTopic] | None
            backup_question: Bytes
            include_stalled: bool
            include_tiers: bool
            def __init__(self, *, topics: Sequence[describe_log_dirs.request.DescribableLogDirTopic] | None = ..., backup_question: Bytes = ..., include_stalled: bool = ..., include_tiers: bool = ...) -> None: ...
    class response:
        class DescribeLogDirsPartition:
            partition_index: int
            partition_size: int
            offset_lag: int
            is_future_key: bool
            def __init__(self, *, partition_index: int = ..., partition_size: int = ..., offset_lag: int = ..., is_future_key: bool = ...) -> None: ...
        class DescribeLogDirsTopic:
            name: str
            partitions: Sequence[describe_log_dirs.response.DescribeLogDirsPartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[describe_log_dirs.response.DescribeLogDirsPartition] = ...) -> None: ...
        class DescribeLogDirsResult:
            error_code: int
            log_dir: str
            topics: Sequence[describe_log_dirs.response.DescribeLogDirsTopic]
            total_bytes: int
            usable_bytes: int
            is_cordoned: bool
            set_aside: Bytes
            def __init__(self, *, error_code: int = ..., log_dir: str = ..., topics: Sequence[describe_log_dirs.response.DescribeLogDirsTopic] = ..., total_bytes: int = ..., usable_bytes: int = ..., is_cordoned: bool = ..., set_aside: Bytes = ...) -> None: ...
        class DescribeLogDirsResponse:
            throttle_time_ms: int
            error_code: int
            results: Sequence[describe_log_dirs.response.DescribeLogDirsResult]
            backup_answer: Bytes
            stalled: Bytes
            tiers: Bytes
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., results: Sequence[describe_log_dirs.response.DescribeLogDirsResult] = ..., backup_answer: Bytes = ..., stalled: Bytes = ..., tiers: Bytes = ...) -> None: ...
    DescribableLogDirTopic = describe_log_dirs.request.DescribableLogDirTopic
    DescribeLogDirsRequest = describe_log_dirs.request.DescribeLogDirsRequest
    DescribeLogDirsPartition = describe_log_dirs.response.DescribeLogDirsPartition
    DescribeLogDirsTopic = describe_log_dirs.response.DescribeLogDirsTopic
    DescribeLogDirsResult = describe_log_dirs.response.DescribeLogDirsResult
    DescribeLogDirsResponse = describe_log_dirs.response.DescribeLogDirsResponse

class describe_producers:
    class request:
        class TopicRequest:
            name: str
            partition_indexes: Sequence[int]
            def __init__(self, *, name: str = ..., partition_indexes: Sequence[int] = ...) -> None: ...
        class DescribeProducersRequest:
            topics: Sequence[describe_producers.request.TopicRequest]
            def __init__(self, *, topics: Sequence[describe_producers.request.TopicRequest] = ...) -> None: ...
    class response:
        class ProducerState:
            producer_id: int
            producer_epoch: int
            last_sequence: int
            last_timestamp: int
            coordinator_epoch: int
            current_txn_start_offset: int
            def __init__(self, *, producer_id: int = ..., producer_epoch: int = ..., last_sequence: int = ..., last_timestamp: int = ..., coordinator_epoch: int = ..., current_txn_start_offset: int = ...) -> None: ...
        class PartitionResponse:
            partition_index: int
            error_code: int
            error_message: str | None
            active_producers: Sequence[describe_producers.response.ProducerState]
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ..., active_producers: Sequence[describe_producers.response.ProducerState] = ...) -> None: ...
        class TopicResponse:
            name: str
            partitions: Sequence[describe_producers.response.PartitionResponse]
            def __init__(self, *, name: str = ..., partitions: Sequence[describe_producers.response.PartitionResponse] = ...) -> None: ...
        class DescribeProducersResponse:
            throttle_time_ms: int
            topics: Sequence[describe_producers.response.TopicResponse]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[describe_producers.response.TopicResponse] = ...) -> None: ...
    TopicRequest = describe_producers.request.TopicRequest
    DescribeProducersRequest = describe_producers.request.DescribeProducersRequest
    ProducerState = describe_producers.response.ProducerState
    PartitionResponse = describe_producers.response.PartitionResponse
    TopicResponse = describe_producers.response.TopicResponse
    DescribeProducersResponse = describe_producers.response.DescribeProducersResponse

class describe_quorum:
    class request:
        class PartitionData:
            partition_index: int
            def __init__(self, *, partition_index: int = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[describe_quorum.request.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[describe_quorum.request.PartitionData] = ...) -> None: ...
        class DescribeQuorumRequest:
            topics: Sequence[describe_quorum.request.TopicData]
            def __init__(self, *, topics: Sequence[describe_quorum.request.TopicData] = ...) -> None: ...
    class response:
        class ReplicaState:
            replica_id: int
            replica_directory_id: UUID | None
            log_end_offset: int
            last_fetch_timestamp: int
            last_caught_up_timestamp: int
            def __init__(self, *, replica_id: int = ..., replica_directory_id: UUID | None = ..., log_end_offset: int = ..., last_fetch_timestamp: int = ..., last_caught_up_timestamp: int = ...) -> None: ...
        class PartitionData:
            partition_index: int
            error_code: int
            error_message: str | None
            leader_id: int
            leader_epoch: int
            high_watermark: int
            current_voters: Sequence[describe_quorum.response.ReplicaState]
            observers: Sequence[describe_quorum.response.ReplicaState]
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ..., leader_id: int = ..., leader_epoch: int = ..., high_watermark: int = ..., current_voters: Sequence[describe_quorum.response.ReplicaState] = ..., observers: Sequence[describe_quorum.response.ReplicaState] = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[describe_quorum.response.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[describe_quorum.response.PartitionData] = ...) -> None: ...
        class Listener:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class Node:
            node_id: int
            listeners: Sequence[describe_quorum.response.Listener]
            def __init__(self, *, node_id: int = ..., listeners: Sequence[describe_quorum.response.Listener] = ...) -> None: ...
        class DescribeQuorumResponse:
            error_code: int
            error_message: str | None
            topics: Sequence[describe_quorum.response.TopicData]
            nodes: Sequence[describe_quorum.response.Node]
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., topics: Sequence[describe_quorum.response.TopicData] = ..., nodes: Sequence[describe_quorum.response.Node] = ...) -> None: ...
    DescribeQuorumRequest = describe_quorum.request.DescribeQuorumRequest
    ReplicaState = describe_quorum.response.ReplicaState
    Listener = describe_quorum.response.Listener
    Node = describe_quorum.response.Node
    DescribeQuorumResponse = describe_quorum.response.DescribeQuorumResponse

class describe_share_group_offsets:
    class request:
        class DescribeShareGroupOffsetsRequestTopic:
            topic_name: str
            partitions: Sequence[int]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class DescribeShareGroupOffsetsRequestGroup:
            group_id: str
            topics: Sequence[describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestTopic] | None
            def __init__(self, *, group_id: str = ..., topics: Sequence[describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestTopic] | None = ...) -> None: ...
        class DescribeShareGroupOffsetsRequest:
            groups: Sequence[describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestGroup]
            def __init__(self, *, groups: Sequence[describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestGroup] = ...) -> None: ...
    class response:
        class DescribeShareGroupOffsetsResponsePartition:
            partition_index: int
            start_offset: int
            leader_epoch: int
            lag: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition_index: int = ..., start_offset: int = ..., leader_epoch: int = ..., lag: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DescribeShareGroupOffsetsResponseTopic:
            topic_name: str
            topic_id: UUID | None
            partitions: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponsePartition]
            def __init__(self, *, topic_name: str = ..., topic_id: UUID | None = ..., partitions: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponsePartition] = ...) -> None: ...
        class DescribeShareGroupOffsetsResponseGroup:
            group_id: str
            topics: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseTopic]
            error_code: int
            error_message: str | None
            def __init__(self, *, group_id: str = ..., topics: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseTopic] = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class DescribeShareGroupOffsetsResponse:
            throttle_time_ms: int
            groups: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseGroup]
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseGroup] = ...) -> None: ...
    DescribeShareGroupOffsetsRequestTopic = describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestTopic
    DescribeShareGroupOffsetsRequestGroup = describe_share_group_offsets.request.DescribeShareGroupOffsetsRequestGroup
    DescribeShareGroupOffsetsRequest = describe_share_group_offsets.request.DescribeShareGroupOffsetsRequest
    DescribeShareGroupOffsetsResponsePartition = describe_share_group_offsets.response.DescribeShareGroupOffsetsResponsePartition
    DescribeShareGroupOffsetsResponseTopic = describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseTopic
    DescribeShareGroupOffsetsResponseGroup = describe_share_group_offsets.response.DescribeShareGroupOffsetsResponseGroup
    DescribeShareGroupOffsetsResponse = describe_share_group_offsets.response.DescribeShareGroupOffsetsResponse

class describe_topic_partitions:
    class request:
        class TopicRequest:
            name: str
            def __init__(self, *, name: str = ...) -> None: ...
        class Cursor:
            topic_name: str
            partition_index: int
            def __init__(self, *, topic_name: str = ..., partition_index: int = ...) -> None: ...
        class DescribeTopicPartitionsRequest:
            topics: Sequence[describe_topic_partitions.request.TopicRequest]
            response_partition_limit: int
            cursor: describe_topic_partitions.request.Cursor | None
            def __init__(self, *, topics: Sequence[describe_topic_partitions.request.TopicRequest] = ..., response_partition_limit: int = ..., cursor: describe_topic_partitions.request.Cursor | None = ...) -> None: ...
    class response:
        class DescribeTopicPartitionsResponsePartition:
            error_code: int
            partition_index: int
            leader_id: int
            leader_epoch: int
            replica_nodes: Sequence[int]
            isr_nodes: Sequence[int]
            eligible_leader_replicas: Sequence[int] | None
            last_known_elr: Sequence[int] | None
            offline_replicas: Sequence[int]
            def __init__(self, *, error_code: int = ..., partition_index: int = ..., leader_id: int = ..., leader_epoch: int = ..., replica_nodes: Sequence[int] = ..., isr_nodes: Sequence[int] = ..., eligible_leader_replicas: Sequence[int] | None = ..., last_known_elr: Sequence[int] | None = ..., offline_replicas: Sequence[int] = ...) -> None: ...
        class DescribeTopicPartitionsResponseTopic:
            error_code: int
            name: str | None
            topic_id: UUID | None
            is_internal: bool
            partitions: Sequence[describe_topic_partitions.response.DescribeTopicPartitionsResponsePartition]
            topic_authorized_operations: int
            def __init__(self, *, error_code: int = ..., name: str | None = ..., topic_id: UUID | None = ..., is_internal: bool = ..., partitions: Sequence[describe_topic_partitions.response.DescribeTopicPartitionsResponsePartition] = ..., topic_authorized_operations: int = ...) -> None: ...
        class Cursor:
            topic_name: str
            partition_index: int
            def __init__(self, *, topic_name: str = ..., partition_index: int = ...) -> None: ...
        class DescribeTopicPartitionsResponse:
            throttle_time_ms: int
            topics: Sequence[describe_topic_partitions.response.DescribeTopicPartitionsResponseTopic]
            next_cursor: describe_topic_partitions.response.Cursor | None
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[describe_topic_partitions.response.DescribeTopicPartitionsResponseTopic] = ..., next_cursor: describe_topic_partitions.response.Cursor | None = ...) -> None: ...
    TopicRequest = describe_topic_partitions.request.TopicRequest
    DescribeTopicPartitionsRequest = describe_topic_partitions.request.DescribeTopicPartitionsRequest
    DescribeTopicPartitionsResponsePartition = describe_topic_partitions.response.DescribeTopicPartitionsResponsePartition
    DescribeTopicPartitionsResponseTopic = describe_topic_partitions.response.DescribeTopicPartitionsResponseTopic
    DescribeTopicPartitionsResponse = describe_topic_partitions.response.DescribeTopicPartitionsResponse

class describe_transactions:
    class request:
        class DescribeTransactionsRequest:
            transactional_ids: Sequence[str]
            def __init__(self, *, transactional_ids: Sequence[str] = ...) -> None: ...
    class response:
        class TopicData:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class TransactionState:
            error_code: int
            transactional_id: str
            transaction_state: str
            transaction_timeout_ms: int
            transaction_start_time_ms: int
            producer_id: int
            producer_epoch: int
            topics: Sequence[describe_transactions.response.TopicData]
            def __init__(self, *, error_code: int = ..., transactional_id: str = ..., transaction_state: str = ..., transaction_timeout_ms: int = ..., transaction_start_time_ms: int = ..., producer_id: int = ..., producer_epoch: int = ..., topics: Sequence[describe_transactions.response.TopicData] = ...) -> None: ...
        class DescribeTransactionsResponse:
            throttle_time_ms: int
            transaction_states: Sequence[describe_transactions.response.TransactionState]
            def __init__(self, *, throttle_time_ms: int = ..., transaction_states: Sequence[describe_transactions.response.TransactionState] = ...) -> None: ...
    DescribeTransactionsRequest = describe_transactions.request.DescribeTransactionsRequest
    TopicData = describe_transactions.response.TopicData
    TransactionState = describe_transactions.response.TransactionState
    DescribeTransactionsResponse = describe_transactions.response.DescribeTransactionsResponse

class describe_user_scram_credentials:
    class request:
        class UserName:
            name: str
            def __init__(self, *, name: str = ...) -> None: ...
        class DescribeUserScramCredentialsRequest:
            users: Sequence[describe_user_scram_credentials.request.UserName] | None
            def __init__(self, *, users: Sequence[describe_user_scram_credentials.request.UserName] | None = ...) -> None: ...
    class response:
        class CredentialInfo:
            mechanism: int
            iterations: int
            def __init__(self, *, mechanism: int = ..., iterations: int = ...) -> None: ...
        class DescribeUserScramCredentialsResult:
            user: str
            error_code: int
            error_message: str | None
            credential_infos: Sequence[describe_user_scram_credentials.response.CredentialInfo]
            def __init__(self, *, user: str = ..., error_code: int = ..., error_message: str | None = ..., credential_infos: Sequence[describe_user_scram_credentials.response.CredentialInfo] = ...) -> None: ...
        class DescribeUserScramCredentialsResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            results: Sequence[describe_user_scram_credentials.response.DescribeUserScramCredentialsResult]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., results: Sequence[describe_user_scram_credentials.response.DescribeUserScramCredentialsResult] = ...) -> None: ...
    UserName = describe_user_scram_credentials.request.UserName
    DescribeUserScramCredentialsRequest = describe_user_scram_credentials.request.DescribeUserScramCredentialsRequest
    CredentialInfo = describe_user_scram_credentials.response.CredentialInfo
    DescribeUserScramCredentialsResult = describe_user_scram_credentials.response.DescribeUserScramCredentialsResult
    DescribeUserScramCredentialsResponse = describe_user_scram_credentials.response.DescribeUserScramCredentialsResponse

class elect_leaders:
    class request:
        class TopicPartitions:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class ElectLeadersRequest:
            election_type: int
            topic_partitions: Sequence[elect_leaders.request.TopicPartitions] | None
            timeout_ms: int
            def __init__(self, *, election_type: int = ..., topic_partitions: Sequence[elect_leaders.request.TopicPartitions] | None = ..., timeout_ms: int = ...) -> None: ...
    class response:
        class PartitionResult:
            partition_id: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition_id: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class ReplicaElectionResult:
            topic: str
            partition_result: Sequence[elect_leaders.response.PartitionResult]
            def __init__(self, *, topic: str = ..., partition_result: Sequence[elect_leaders.response.PartitionResult] = ...) -> None: ...
        class ElectLeadersResponse:
            throttle_time_ms: int
            error_code: int
            replica_election_results: Sequence[elect_leaders.response.ReplicaElectionResult]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., replica_election_results: Sequence[elect_leaders.response.ReplicaElectionResult] = ...) -> None: ...
    TopicPartitions = elect_leaders.request.TopicPartitions
    ElectLeadersRequest = elect_leaders.request.ElectLeadersRequest
    PartitionResult = elect_leaders.response.PartitionResult
    ReplicaElectionResult = elect_leaders.response.ReplicaElectionResult
    ElectLeadersResponse = elect_leaders.response.ElectLeadersResponse

class end_quorum_epoch:
    class request:
        class ReplicaInfo:
            candidate_id: int
            candidate_directory_id: UUID | None
            def __init__(self, *, candidate_id: int = ..., candidate_directory_id: UUID | None = ...) -> None: ...
        class PartitionData:
            partition_index: int
            leader_id: int
            leader_epoch: int
            preferred_candidates: Sequence[end_quorum_epoch.request.ReplicaInfo]
            preferred_successors: Sequence[int]
            def __init__(self, *, partition_index: int = ..., leader_id: int = ..., leader_epoch: int = ..., preferred_candidates: Sequence[end_quorum_epoch.request.ReplicaInfo] = ..., preferred_successors: Sequence[int] = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[end_quorum_epoch.request.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[end_quorum_epoch.request.PartitionData] = ...) -> None: ...
        class LeaderEndpoint:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class EndQuorumEpochRequest:
            cluster_id: str | None
            topics: Sequence[end_quorum_epoch.request.TopicData]
            leader_endpoints: Sequence[end_quorum_epoch.request.LeaderEndpoint]
            def __init__(self, *, cluster_id: str | None = ..., topics: Sequence[end_quorum_epoch.request.TopicData] = ..., leader_endpoints: Sequence[end_quorum_epoch.request.LeaderEndpoint] = ...) -> None: ...
    class response:
        class PartitionData:
            partition_index: int
            error_code: int
            leader_id: int
            leader_epoch: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[end_quorum_epoch.response.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[end_quorum_epoch.response.PartitionData] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ...) -> None: ...
        class EndQuorumEpochResponse:
            error_code: int
            topics: Sequence[end_quorum_epoch.response.TopicData]
            node_endpoints: Sequence[end_quorum_epoch.response.NodeEndpoint]
            def __init__(self, *, error_code: int = ..., topics: Sequence[end_quorum_epoch.response.TopicData] = ..., node_endpoints: Sequence[end_quorum_epoch.response.NodeEndpoint] = ...) -> None: ...
    ReplicaInfo = end_quorum_epoch.request.ReplicaInfo
    LeaderEndpoint = end_quorum_epoch.request.LeaderEndpoint
    EndQuorumEpochRequest = end_quorum_epoch.request.EndQuorumEpochRequest
    NodeEndpoint = end_quorum_epoch.response.NodeEndpoint
    EndQuorumEpochResponse = end_quorum_epoch.response.EndQuorumEpochResponse

class end_txn:
    class request:
        class EndTxnRequest:
            transactional_id: str
            producer_id: int
            producer_epoch: int
            committed: bool
            def __init__(self, *, transactional_id: str = ..., producer_id: int = ..., producer_epoch: int = ..., committed: bool = ...) -> None: ...
    class response:
        class EndTxnResponse:
            throttle_time_ms: int
            error_code: int
            producer_id: int
            producer_epoch: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., producer_id: int = ..., producer_epoch: int = ...) -> None: ...
    EndTxnRequest = end_txn.request.EndTxnRequest
    EndTxnResponse = end_txn.response.EndTxnResponse

class end_txn_marker:
    class data:
        class EndTxnMarker:
            coordinator_epoch: int
            def __init__(self, *, coordinator_epoch: int = ...) -> None: ...
    EndTxnMarker = end_txn_marker.data.EndTxnMarker

class envelope:
    class request:
        class EnvelopeRequest:
            request_data: Bytes
            request_principal: Bytes | None
            client_host_address: Bytes
            def __init__(self, *, request_data: Bytes = ..., request_principal: Bytes | None = ..., client_host_address: Bytes = ...) -> None: ...
    class response:
        class EnvelopeResponse:
            response_data: Bytes | None
            error_code: int
            def __init__(self, *, response_data: Bytes | None = ..., error_code: int = ...) -> None: ...
    EnvelopeRequest = envelope.request.EnvelopeRequest
    EnvelopeResponse = envelope.response.EnvelopeResponse

class expire_delegation_token:
    class request:
        class ExpireDelegationTokenRequest:
            hmac: Bytes
            expiry_time_period_ms: int
            def __init__(self, *, hmac: Bytes = ..., expiry_time_period_ms: int = ...) -> None: ...
    class response:
        class ExpireDelegationTokenResponse:
            error_code: int
            expiry_timestamp_ms: int
            throttle_time_ms: int
            def __init__(self, *, error_code: int = ..., expiry_timestamp_ms: int = ..., throttle_time_ms: int = ...) -> None: ...
    ExpireDelegationTokenRequest = expire_delegation_token.request.ExpireDelegationTokenRequest
    ExpireDelegationTokenResponse = expire_delegation_token.response.ExpireDelegationTokenResponse

class fetch:
    class request:
        class ReplicaState:
            replica_id: int
            replica_epoch: int
            def __init__(self, *, replica_id: int = ..., replica_epoch: int = ...) -> None: ...
        class FetchPartition:
            partition: int
            current_leader_epoch: int
            fetch_offset: int
            last_fetched_epoch: int
            log_start_offset: int
            partition_max_bytes: int
            replica_directory_id: UUID | None
            high_watermark: int
            def __init__(self, *, partition: int = ..., current_leader_epoch: int = ..., fetch_offset: int = ..., last_fetched_epoch: int = ..., log_start_offset: int = ..., partition_max_bytes: int = ..., replica_directory_id: UUID | None = ..., high_watermark: int = ...) -> None: ...
        class FetchTopic:
            topic_id: UUID | None
            partitions: Sequence[fetch.request.FetchPartition]
            topic: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[fetch.request.FetchPartition] = ..., topic: str = ...) -> None: ...
        class ForgottenTopic:
            topic_id: UUID | None
            partitions: Sequence[int]
            topic: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[int] = ..., topic: str = ...) -> None: ...
        class FetchRequest:
            cluster_id: str | None
            replica_state: fetch.request.ReplicaState
            max_wait_ms: int
            min_bytes: int
            max_bytes: int
            isolation_level: int
            session_id: int
            session_epoch: int
            topics: Sequence[fetch.request.FetchTopic]
            forgotten_topics_data: Sequence[fetch.request.ForgottenTopic]
            rack_id: str
            replica_id: int
            def __init__(self, *, cluster_id: str | None = ..., replica_state: fetch.request.ReplicaState = ..., max_wait_ms: int = ..., min_bytes: int = ..., max_bytes: int = ..., isolation_level: int = ..., session_id: int = ..., session_epoch: int = ..., topics: Sequence[fetch.request.FetchTopic] = ..., forgotten_topics_data: Sequence[fetch.request.ForgottenTopic] = ..., rack_id: str = ..., replica_id: int = ...) -> None: ...
    class response:
        class EpochEndOffset:
            epoch: int
            end_offset: int
            def __init__(self, *, epoch: int = ..., end_offset: int = ...) -> None: ...
        class LeaderIdAndEpoch:
            leader_id: int
            leader_epoch: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class SnapshotId:
            end_offset: int
            epoch: int
            def __init__(self, *, end_offset: int = ..., epoch: int = ...) -> None: ...
        class AbortedTransaction:
            producer_id: int
            first_offset: int
            def __init__(self, *, producer_id: int = ..., first_offset: int = ...) -> None: ...
        class PartitionData:
            partition_index: int
            error_code: int
            high_watermark: int
            last_stable_offset: int
            log_start_offset: int
            diverging_epoch: fetch.response.EpochEndOffset
            current_leader: fetch.response.LeaderIdAndEpoch
            snapshot_id: fetch.response.SnapshotId
            aborted_transactions: Sequence[fetch.response.AbortedTransaction] | None
            preferred_read_replica: int
            records: Bytes | None
            error_message: str
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., high_watermark: int = ..., last_stable_offset: int = ..., log_start_offset: int = ..., diverging_epoch: fetch.response.EpochEndOffset = ..., current_leader: fetch.response.LeaderIdAndEpoch = ..., snapshot_id: fetch.response.SnapshotId = ..., aborted_transactions: Sequence[fetch.response.AbortedTransaction] | None = ..., preferred_read_replica: int = ..., records: Bytes | None = ..., error_message: str = ...) -> None: ...
        class FetchableTopicResponse:
            topic_id: UUID | None
            partitions: Sequence[fetch.response.PartitionData]
            topic: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[fetch.response.PartitionData] = ..., topic: str = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            rack: str | None
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ...) -> None: ...
        class FetchResponse:
            throttle_time_ms: int
            error_code: int
            session_id: int
            responses: Sequence[fetch.response.FetchableTopicResponse]
            node_endpoints: Sequence[fetch.response.NodeEndpoint]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., session_id: int = ..., responses: Sequence[fetch.response.FetchableTopicResponse] = ..., node_endpoints: Sequence[fetch.response.NodeEndpoint] = ...) -> None: ...
    ReplicaState = fetch.request.ReplicaState
    FetchPartition = fetch.request.FetchPartition
    FetchTopic = fetch.request.FetchTopic
    ForgottenTopic = fetch.request.ForgottenTopic
    FetchRequest = fetch.request.FetchRequest
    EpochEndOffset = fetch.response.EpochEndOffset
    LeaderIdAndEpoch = fetch.response.LeaderIdAndEpoch
    SnapshotId = fetch.response.SnapshotId
    AbortedTransaction = fetch.response.AbortedTransaction
    PartitionData = fetch.response.PartitionData
    FetchableTopicResponse = fetch.response.FetchableTopicResponse
    NodeEndpoint = fetch.response.NodeEndpoint
    FetchResponse = fetch.response.FetchResponse

class fetch_snapshot:
    class request:
        class SnapshotId:
            end_offset: int
            epoch: int
            def __init__(self, *, end_offset: int = ..., epoch: int = ...) -> None: ...
        class PartitionSnapshot:
            partition: int
            current_leader_epoch: int
            snapshot_id: fetch_snapshot.request.SnapshotId
            position: int
            replica_directory_id: UUID | None
            def __init__(self, *, partition: int = ..., current_leader_epoch: int = ..., snapshot_id: fetch_snapshot.request.SnapshotId = ..., position: int = ..., replica_directory_id: UUID | None = ...) -> None: ...
        class TopicSnapshot:
            name: str
            partitions: Sequence[fetch_snapshot.request.PartitionSnapshot]
            def __init__(self, *, name: str = ..., partitions: Sequence[fetch_snapshot.request.PartitionSnapshot] = ...) -> None: ...
        class FetchSnapshotRequest:
            cluster_id: str | None
            replica_id: int
            max_bytes: int
            topics: Sequence[fetch_snapshot.request.TopicSnapshot]
            def __init__(self, *, cluster_id: str | None = ..., replica_id: int = ..., max_bytes: int = ..., topics: Sequence[fetch_snapshot.request.TopicSnapshot] = ...) -> None: ...
    class response:
        class SnapshotId:
            end_offset: int
            epoch: int
            def __init__(self, *, end_offset: int = ..., epoch: int = ...) -> None: ...
        class LeaderIdAndEpoch:
            leader_id: int
            leader_epoch: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class PartitionSnapshot:
            index: int
            error_code: int
            snapshot_id: fetch_snapshot.response.SnapshotId
            current_leader: fetch_snapshot.response.LeaderIdAndEpoch
            size: int
            position: int
            unaligned_records: Bytes
            def __init__(self, *, index: int = ..., error_code: int = ..., snapshot_id: fetch_snapshot.response.SnapshotId = ..., current_leader: fetch_snapshot.response.LeaderIdAndEpoch = ..., size: int = ..., position: int = ..., unaligned_records: Bytes = ...) -> None: ...
        class TopicSnapshot:
            name: str
            partitions: Sequence[fetch_snapshot.response.PartitionSnapshot]
            def __init__(self, *, name: str = ..., partitions: Sequence[fetch_snapshot.response.PartitionSnapshot] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ...) -> None: ...
        class FetchSnapshotResponse:
            throttle_time_ms: int
            error_code: int
            topics: Sequence[fetch_snapshot.response.TopicSnapshot]
            node_endpoints: Sequence[fetch_snapshot.response.NodeEndpoint]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., topics: Sequence[fetch_snapshot.response.TopicSnapshot] = ..., node_endpoints: Sequence[fetch_snapshot.response.NodeEndpoint] = ...) -> None: ...
    FetchSnapshotRequest = fetch_snapshot.request.FetchSnapshotRequest
    LeaderIdAndEpoch = fetch_snapshot.response.LeaderIdAndEpoch
    NodeEndpoint = fetch_snapshot.response.NodeEndpoint
    FetchSnapshotResponse = fetch_snapshot.response.FetchSnapshotResponse

class find_coordinator:
    class request:
        class FindCoordinatorRequest:
            key_type: int
            coordinator_keys: Sequence[str]
            key: str
            def __init__(self, *, key_type: int = ..., coordinator_keys: Sequence[str] = ..., key: str = ...) -> None: ...
    class response:
        class Coordinator:
            key: str
            node_id: int
            host: str
            port: int
            error_code: int
            error_message: str | None
            def __init__(self, *, key: str = ..., node_id: int = ..., host: str = ..., port: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class FindCoordinatorResponse:
            throttle_time_ms: int
            coordinators: Sequence[find_coordinator.response.Coordinator]
            error_code: int
            error_message: str | None
            node_id: int
            host: str
            port: int
            def __init__(self, *, throttle_time_ms: int = ..., coordinators: Sequence[find_coordinator.response.Coordinator] = ..., error_code: int = ..., error_message: str | None = ..., node_id: int = ..., host: str = ..., port: int = ...) -> None: ...
    FindCoordinatorRequest = find_coordinator.request.FindCoordinatorRequest
    Coordinator = find_coordinator.response.Coordinator
    FindCoordinatorResponse = find_coordinator.response.FindCoordinatorResponse

class get_telemetry_subscriptions:
    class request:
        class GetTelemetrySubscriptionsRequest:
            client_instance_id: UUID | None
            def __init__(self, *, client_instance_id: UUID | None = ...) -> None: ...
    class response:
        class GetTelemetrySubscriptionsResponse:
            throttle_time_ms: int
            error_code: int
            client_instance_id: UUID | None
            subscription_id: int
            accepted_compression_types: Sequence[int]
            push_interval_ms: int
            telemetry_max_bytes: int
            delta_temporality: bool
            requested_metrics: Sequence[str]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., client_instance_id: UUID | None = ..., subscription_id: int = ..., accepted_compression_types: Sequence[int] = ..., push_interval_ms: int = ..., telemetry_max_bytes: int = ..., delta_temporality: bool = ..., requested_metrics: Sequence[str] = ...) -> None: ...
    GetTelemetrySubscriptionsRequest = get_telemetry_subscriptions.request.GetTelemetrySubscriptionsRequest
    GetTelemetrySubscriptionsResponse = get_telemetry_subscriptions.response.GetTelemetrySubscriptionsResponse

class heartbeat:
    class request:
        class HeartbeatRequest:
            group_id: str
            generation_id: int
            member_id: str
            group_instance_id: str | None
            def __init__(self, *, group_id: str = ..., generation_id: int = ..., member_id: str = ..., group_instance_id: str | None = ...) -> None: ...
    class response:
        class HeartbeatResponse:
            throttle_time_ms: int
            error_code: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ...) -> None: ...
    HeartbeatRequest = heartbeat.request.HeartbeatRequest
    HeartbeatResponse = heartbeat.response.HeartbeatResponse

class incremental_alter_configs:
    class request:
        class AlterableConfig:
            name: str
            config_operation: int
            value: str | None
            def __init__(self, *, name: str = ..., config_operation: int = ..., value: str | None = ...) -> None: ...
        class AlterConfigsResource:
            resource_type: int
            resource_name: str
            configs: Sequence[incremental_alter_configs.request.AlterableConfig]
            def __init__(self, *, resource_type: int = ..., resource_name: str = ..., configs: Sequence[incremental_alter_configs.request.AlterableConfig] = ...) -> None: ...
        class IncrementalAlterConfigsRequest:
            resources: Sequence[incremental_alter_configs.request.AlterConfigsResource]
            validate_only: bool
            def __init__(self, *, resources: Sequence[incremental_alter_configs.request.AlterConfigsResource] = ..., validate_only: bool = ...) -> None: ...
    class response:
        class AlterConfigsResourceResponse:
            error_code: int
            error_message: str | None
            resource_type: int
            resource_name: str
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., resource_type: int = ..., resource_name: str = ...) -> None: ...
        class IncrementalAlterConfigsResponse:
            throttle_time_ms: int
            responses: Sequence[incremental_alter_configs.response.AlterConfigsResourceResponse]
            def __init__(self, *, throttle_time_ms: int = ..., responses: Sequence[incremental_alter_configs.response.AlterConfigsResourceResponse] = ...) -> None: ...
    AlterableConfig = incremental_alter_configs.request.AlterableConfig
    AlterConfigsResource = incremental_alter_configs.request.AlterConfigsResource
    IncrementalAlterConfigsRequest = incremental_alter_configs.request.IncrementalAlterConfigsRequest
    AlterConfigsResourceResponse = incremental_alter_configs.response.AlterConfigsResourceResponse
    IncrementalAlterConfigsResponse = incremental_alter_configs.response.IncrementalAlterConfigsResponse

class init_producer_id:
    class request:
        class InitProducerIdRequest:
            transactional_id: str | None
            transaction_timeout_ms: int
            producer_id: int
            producer_epoch: int
            enable2_pc: bool
            keep_prepared_txn: bool
            def __init__(self, *, transactional_id: str | None = ..., transaction_timeout_ms: int = ..., producer_id: int = ..., producer_epoch: int = ..., enable2_pc: bool = ..., keep_prepared_txn: bool = ...) -> None: ...
    class response:
        class InitProducerIdResponse:
            throttle_time_ms: int
            error_code: int
            producer_id: int
            producer_epoch: int
            ongoing_txn_producer_id: int
            ongoing_txn_producer_epoch: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., producer_id: int = ..., producer_epoch: int = ..., ongoing_txn_producer_id: int = ..., ongoing_txn_producer_epoch: int = ...) -> None: ...
    InitProducerIdRequest = init_producer_id.request.InitProducerIdRequest
    InitProducerIdResponse = init_producer_id.response.InitProducerIdResponse

class initialize_share_group_state:
    class request:
        class PartitionData:
            partition: int
            state_epoch: int
            start_offset: int
            def __init__(self, *, partition: int = ..., state_epoch: int = ..., start_offset: int = ...) -> None: ...
        class InitializeStateData:
            topic_id: UUID | None
            partitions: Sequence[initialize_share_group_state.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[initialize_share_group_state.request.PartitionData] = ...) -> None: ...
        class InitializeShareGroupStateRequest:
            group_id: str
            topics: Sequence[initialize_share_group_state.request.InitializeStateData]
            def __init__(self, *, group_id: str = ..., topics: Sequence[initialize_share_group_state.request.InitializeStateData] = ...) -> None: ...
    class response:
        class PartitionResult:
            partition: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class InitializeStateResult:
            topic_id: UUID | None
            partitions: Sequence[initialize_share_group_state.response.PartitionResult]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[initialize_share_group_state.response.PartitionResult] = ...) -> None: ...
        class InitializeShareGroupStateResponse:
            results: Sequence[initialize_share_group_state.response.InitializeStateResult]
            def __init__(self, *, results: Sequence[initialize_share_group_state.response.InitializeStateResult] = ...) -> None: ...
    PartitionData = initialize_share_group_state.request.PartitionData
    InitializeStateData = initialize_share_group_state.request.InitializeStateData
    InitializeShareGroupStateRequest = initialize_share_group_state.request.InitializeShareGroupStateRequest
    PartitionResult = initialize_share_group_state.response.PartitionResult
    InitializeStateResult = initialize_share_group_state.response.InitializeStateResult
    InitializeShareGroupStateResponse = initialize_share_group_state.response.InitializeShareGroupStateResponse

class join_group:
    class request:
        class JoinGroupRequestProtocol:
            name: str
            metadata: Bytes
            def __init__(self, *, name: str = ..., metadata: Bytes = ...) -> None: ...
        class JoinGroupRequest:
            group_id: str
            session_timeout_ms: int
            rebalance_timeout_ms: int
            member_id: str
            group_instance_id: str | None
            protocol_type: str
            protocols: Sequence[join_group.request.JoinGroupRequestProtocol]
            reason: str | None
            def __init__(self, *, group_id: str = ..., session_timeout_ms: int = ..., rebalance_timeout_ms: int = ..., member_id: str = ..., group_instance_id: str | None = ..., protocol_type: str = ..., protocols: Sequence[join_group.request.JoinGroupRequestProtocol] = ..., reason: str | None = ...) -> None: ...
    class response:
        class JoinGroupResponseMember:
            member_id: str
            group_instance_id: str | None
            metadata: Bytes
            def __init__(self, *, member_id: str = ..., group_instance_id: str | None = ..., metadata: Bytes = ...) -> None: ...
        class JoinGroupResponse:
            throttle_time_ms: int
            error_code: int
            generation_id: int
            protocol_type: str | None
            protocol_name: str | None
            leader: str
            skip_assignment: bool
            member_id: str
            members: Sequence[join_group.response.JoinGroupResponseMember]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., generation_id: int = ..., protocol_type: str | None = ..., protocol_name: str | None = ..., leader: str = ..., skip_assignment: bool = ..., member_id: str = ..., members: Sequence[join_group.response.JoinGroupResponseMember] = ...) -> None: ...
    JoinGroupRequestProtocol = join_group.request.JoinGroupRequestProtocol
    JoinGroupRequest = join_group.request.JoinGroupRequest
    JoinGroupResponseMember = join_group.response.JoinGroupResponseMember
    JoinGroupResponse = join_group.response.JoinGroupResponse

class k_raft_version_record:
    class data:
        class KRaftVersionRecord:
            version: int
            k_raft_version: int
            def __init__(self, *, version: int = ..., k_raft_version: int = ...) -> None: ...
    KRaftVersionRecord = k_raft_version_record.data.KRaftVersionRecord

class leader_change_message:
    class data:
        class Voter:
            voter_id: int
            voter_directory_id: UUID | None
            def __init__(self, *, voter_id: int = ..., voter_directory_id: UUID | None = ...) -> None: ...
        class LeaderChangeMessage:
            version: int
            leader_id: int
            voters: Sequence[leader_change_message.data.Voter]
            granting_voters: Sequence[leader_change_message.data.Voter]
            def __init__(self, *, version: int = ..., leader_id: int = ..., voters: Sequence[leader_change_message.data.Voter] = ..., granting_voters: Sequence[leader_change_message.data.Voter] = ...) -> None: ...
    Voter = leader_change_message.data.Voter
    LeaderChangeMessage = leader_change_message.data.LeaderChangeMessage

class leave_group:
    class request:
        class MemberIdentity:
            member_id: str
            group_instance_id: str | None
            reason: str | None
            def __init__(self, *, member_id: str = ..., group_instance_id: str | None = ..., reason: str | None = ...) -> None: ...
        class LeaveGroupRequest:
            group_id: str
            members: Sequence[leave_group.request.MemberIdentity]
            member_id: str
            def __init__(self, *, group_id: str = ..., members: Sequence[leave_group.request.MemberIdentity] = ..., member_id: str = ...) -> None: ...
    class response:
        class MemberResponse:
            member_id: str
            group_instance_id: str | None
            error_code: int
            def __init__(self, *, member_id: str = ..., group_instance_id: str | None = ..., error_code: int = ...) -> None: ...
        class LeaveGroupResponse:
            throttle_time_ms: int
            error_code: int
            members: Sequence[leave_group.response.MemberResponse]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., members: Sequence[leave_group.response.MemberResponse] = ...) -> None: ...
    MemberIdentity = leave_group.request.MemberIdentity
    LeaveGroupRequest = leave_group.request.LeaveGroupRequest
    MemberResponse = leave_group.response.MemberResponse
    LeaveGroupResponse = leave_group.response.LeaveGroupResponse

class list_config_resources:
    class request:
        class ListConfigResourcesRequest:
            resource_types: Sequence[int]
            def __init__(self, *, resource_types: Sequence[int] = ...) -> None: ...
    class response:
        class ConfigResource:
            resource_name: str
            resource_type: int
            def __init__(self, *, resource_name: str = ..., resource_type: int = ...) -> None: ...
        class ListConfigResourcesResponse:
            throttle_time_ms: int
            error_code: int
            config_resources: Sequence[list_config_resources.response.ConfigResource]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., config_resources: Sequence[list_config_resources.response.ConfigResource] = ...) -> None: ...
    ListConfigResourcesRequest = list_config_resources.request.ListConfigResourcesRequest
    ConfigResource = list_config_resources.response.ConfigResource
    ListConfigResourcesResponse = list_config_resources.response.ListConfigResourcesResponse

class list_groups:
    class request:
        class ListGroupsRequest:
            states_filter: Sequence[str]
            types_filter: Sequence[str]
            def __init__(self, *, states_filter: Sequence[str] = ..., types_filter: Sequence[str] = ...) -> None: ...
    class response:
        class ListedGroup:
            group_id: str
            protocol_type: str
            group_state: str
            group_type: str
            def __init__(self, *, group_id: str = ..., protocol_type: str = ..., group_state: str = ..., group_type: str = ...) -> None: ...
        class ListGroupsResponse:
            throttle_time_ms: int
            error_code: int
            groups: Sequence[list_groups.response.ListedGroup]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., groups: Sequence[list_groups.response.ListedGroup] = ...) -> None: ...
    ListGroupsRequest = list_groups.request.ListGroupsRequest
    ListedGroup = list_groups.response.ListedGroup
    ListGroupsResponse = list_groups.response.ListGroupsResponse

class list_offsets:
    class request:
        class ListOffsetsPartition:
            partition_index: int
            current_leader_epoch: int
            timestamp: int
            unread_from: int
            def __init__(self, *, partition_index: int = ..., current_leader_epoch: int = ..., timestamp: int = ..., unread_from: int = ...) -> None: ...
        class ListOffsetsTopic:
            name: str
            partitions: Sequence[list_offsets.request.ListOffsetsPartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[list_offsets.request.ListOffsetsPartition] = ...) -> None: ...
        class ListOffsetsRequest:
            replica_id: int
            isolation_level: int
            topics: Sequence[list_offsets.request.ListOffsetsTopic]
            timeout_ms: int
            def __init__(self, *, replica_id: int = ..., isolation_level: int = ..., topics: Sequence[list_offsets.request.ListOffsetsTopic] = ..., timeout_ms: int = ...) -> None: ...
    class response:
        class ListOffsetsPartitionResponse:
            partition_index: int
            error_code: int
            timestamp: int
            offset: int
            leader_epoch: int
            unread_from: int
            unread_count: int
            waited_ms: int
            is_lower_bound: bool
            log_start_offset: int
            error_message: str
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., timestamp: int = ..., offset: int = ..., leader_epoch: int = ..., unread_from: int = ..., unread_count: int = ..., waited_ms: int = ..., is_lower_bound: bool = ..., log_start_offset: int = ..., error_message: str = ...) -> None: ...
        class ListOffsetsTopicResponse:
            name: str
            partitions: Sequence[list_offsets.response.ListOffsetsPartitionResponse]
            def __init__(self, *, name: str = ..., partitions: Sequence[list_offsets.response.ListOffsetsPartitionResponse] = ...) -> None: ...
        class ListOffsetsResponse:
            throttle_time_ms: int
            topics: Sequence[list_offsets.response.ListOffsetsTopicResponse]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[list_offsets.response.ListOffsetsTopicResponse] = ...) -> None: ...
    ListOffsetsPartition = list_offsets.request.ListOffsetsPartition
    ListOffsetsTopic = list_offsets.request.ListOffsetsTopic
    ListOffsetsRequest = list_offsets.request.ListOffsetsRequest
    ListOffsetsPartitionResponse = list_offsets.response.ListOffsetsPartitionResponse
    ListOffsetsTopicResponse = list_offsets.response.ListOffsetsTopicResponse
    ListOffsetsResponse = list_offsets.response.ListOffsetsResponse

class list_partition_reassignments:
    class request:
        class ListPartitionReassignmentsTopics:
            name: str
            partition_indexes: Sequence[int]
            def __init__(self, *, name: str = ..., partition_indexes: Sequence[int] = ...) -> None: ...
        class ListPartitionReassignmentsRequest:
            timeout_ms: int
            topics: Sequence[list_partition_reassignments.request.ListPartitionReassignmentsTopics] | None
            def __init__(self, *, timeout_ms: int = ..., topics: Sequence[list_partition_reassignments.request.ListPartitionReassignmentsTopics] | None = ...) -> None: ...
    class response:
        class OngoingPartitionReassignment:
            partition_index: int
            replicas: Sequence[int]
            adding_replicas: Sequence[int]
            removing_replicas: Sequence[int]
            def __init__(self, *, partition_index: int = ..., replicas: Sequence[int] = ..., adding_replicas: Sequence[int] = ..., removing_replicas: Sequence[int] = ...) -> None: ...
        class OngoingTopicReassignment:
            name: str
            partitions: Sequence[list_partition_reassignments.response.OngoingPartitionReassignment]
            def __init__(self, *, name: str = ..., partitions: Sequence[list_partition_reassignments.response.OngoingPartitionReassignment] = ...) -> None: ...
        class ListPartitionReassignmentsResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            topics: Sequence[list_partition_reassignments.response.OngoingTopicReassignment]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., topics: Sequence[list_partition_reassignments.response.OngoingTopicReassignment] = ...) -> None: ...
    ListPartitionReassignmentsTopics = list_partition_reassignments.request.ListPartitionReassignmentsTopics
    ListPartitionReassignmentsRequest = list_partition_reassignments.request.ListPartitionReassignmentsRequest
    OngoingPartitionReassignment = list_partition_reassignments.response.OngoingPartitionReassignment
    OngoingTopicReassignment = list_partition_reassignments.response.OngoingTopicReassignment
    ListPartitionReassignmentsResponse = list_partition_reassignments.response.ListPartitionReassignmentsResponse

class list_transactions:
    class request:
        class ListTransactionsRequest:
            state_filters: Sequence[str]
            producer_id_filters: Sequence[int]
            duration_filter: int
            transactional_id_pattern: str | None
            def __init__(self, *, state_filters: Sequence[str] = ..., producer_id_filters: Sequence[int] = ..., duration_filter: int = ..., transactional_id_pattern: str | None = ...) -> None: ...
    class response:
        class TransactionState:
            transactional_id: str
            producer_id: int
            transaction_state: str
            def __init__(self, *, transactional_id: str = ..., producer_id: int = ..., transaction_state: str = ...) -> None: ...
        class ListTransactionsResponse:
            throttle_time_ms: int
            error_code: int
            unknown_state_filters: Sequence[str]
            transaction_states: Sequence[list_transactions.response.TransactionState]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., unknown_state_filters: Sequence[str] = ..., transaction_states: Sequence[list_transactions.response.TransactionState] = ...) -> None: ...
    ListTransactionsRequest = list_transactions.request.ListTransactionsRequest
    TransactionState = list_transactions.response.TransactionState
    ListTransactionsResponse = list_transactions.response.ListTransactionsResponse

class metadata:
    class request:
        class MetadataRequestTopic:
            topic_id: UUID | None
            name: str | None
            def __init__(self, *, topic_id: UUID | None = ..., name: str | None = ...) -> None: ...
        class MetadataRequest:
            topics: Sequence[metadata.request.MetadataRequestTopic] | None
            allow_auto_topic_creation: bool
            include_topic_authorized_operations: bool
            include_cluster_authorized_operations: bool
            def __init__(self, *, topics: Sequence[metadata.request.MetadataRequestTopic] | None = ..., allow_auto_topic_creation: bool = ..., include_topic_authorized_operations: bool = ..., include_cluster_authorized_operations: bool = ...) -> None: ...
    class response:
        class MetadataResponseBroker:
            node_id: int
            host: str
            port: int
            rack: str | None
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ...) -> None: ...
        class MetadataResponsePartition:
            error_code: int
            partition_index: int
            leader_id: int
            leader_epoch: int
            replica_nodes: Sequence[int]
            isr_nodes: Sequence[int]
            offline_replicas: Sequence[int]
            def __init__(self, *, error_code: int = ..., partition_index: int = ..., leader_id: int = ..., leader_epoch: int = ..., replica_nodes: Sequence[int] = ..., isr_nodes: Sequence[int] = ..., offline_replicas: Sequence[int] = ...) -> None: ...
        class MetadataResponseTopic:
            error_code: int
            name: str | None
            topic_id: UUID | None
            is_internal: bool
            partitions: Sequence[metadata.response.MetadataResponsePartition]
            topic_authorized_operations: int
            def __init__(self, *, error_code: int = ..., name: str | None = ..., topic_id: UUID | None = ..., is_internal: bool = ..., partitions: Sequence[metadata.response.MetadataResponsePartition] = ..., topic_authorized_operations: int = ...) -> None: ...
        class MetadataResponse:
            throttle_time_ms: int
            brokers: Sequence[metadata.response.MetadataResponseBroker]
            cluster_id: str | None
            controller_id: int
            topics: Sequence[metadata.response.MetadataResponseTopic]
            error_code: int
            cluster_authorized_operations: int
            def __init__(self, *, throttle_time_ms: int = ..., brokers: Sequence[metadata.response.MetadataResponseBroker] = ..., cluster_id: str | None = ..., controller_id: int = ..., topics: Sequence[metadata.response.MetadataResponseTopic] = ..., error_code: int = ..., cluster_authorized_operations: int = ...) -> None: ...
    MetadataRequestTopic = metadata.request.MetadataRequestTopic
    MetadataRequest = metadata.request.MetadataRequest
    MetadataResponseBroker = metadata.response.MetadataResponseBroker
    MetadataResponsePartition = metadata.response.MetadataResponsePartition
    MetadataResponseTopic = metadata.response.MetadataResponseTopic
    MetadataResponse = metadata.response.MetadataResponse

class offset_commit:
    class request:
        class OffsetCommitRequestPartition:
            partition_index: int
            committed_offset: int
            committed_leader_epoch: int
            committed_metadata: str | None
            commit_timestamp: int
            def __init__(self, *, partition_index: int = ..., committed_offset: int = ..., committed_leader_epoch: int = ..., committed_metadata: str | None = ..., commit_timestamp: int = ...) -> None: ...
        class OffsetCommitRequestTopic:
            topic_id: UUID | None
            partitions: Sequence[offset_commit.request.OffsetCommitRequestPartition]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[offset_commit.request.OffsetCommitRequestPartition] = ..., name: str = ...) -> None: ...
        class OffsetCommitRequest:
            group_id: str
            generation_id_or_member_epoch: int
            member_id: str
            group_instance_id: str | None
            topics: Sequence[offset_commit.request.OffsetCommitRequestTopic]
            retention_time_ms: int
            def __init__(self, *, group_id: str = ..., generation_id_or_member_epoch: int = ..., member_id: str = ..., group_instance_id: str | None = ..., topics: Sequence[offset_commit.request.OffsetCommitRequestTopic] = ..., retention_time_ms: int = ...) -> None: ...
    class response:
        class OffsetCommitResponsePartition:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class OffsetCommitResponseTopic:
            topic_id: UUID | None
            partitions: Sequence[offset_commit.response.OffsetCommitResponsePartition]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[offset_commit.response.OffsetCommitResponsePartition] = ..., name: str = ...) -> None: ...
        class OffsetCommitResponse:
            throttle_time_ms: int
            topics: Sequence[offset_commit.response.OffsetCommitResponseTopic]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[offset_commit.response.OffsetCommitResponseTopic] = ...) -> None: ...
    OffsetCommitRequestPartition = offset_commit.request.OffsetCommitRequestPartition
    OffsetCommitRequestTopic = offset_commit.request.OffsetCommitRequestTopic
    OffsetCommitRequest = offset_commit.request.OffsetCommitRequest
    OffsetCommitResponsePartition = offset_commit.response.OffsetCommitResponsePartition
    OffsetCommitResponseTopic = offset_commit.response.OffsetCommitResponseTopic
    OffsetCommitResponse = offset_commit.response.OffsetCommitResponse

class offset_delete:
    class request:
        class OffsetDeleteRequestPartition:
            partition_index: int
            def __init__(self, *, partition_index: int = ...) -> None: ...
        class OffsetDeleteRequestTopic:
            name: str
            partitions: Sequence[offset_delete.request.OffsetDeleteRequestPartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[offset_delete.request.OffsetDeleteRequestPartition] = ...) -> None: ...
        class OffsetDeleteRequest:
            group_id: str
            topics: Sequence[offset_delete.request.OffsetDeleteRequestTopic]
            def __init__(self, *, group_id: str = ..., topics: Sequence[offset_delete.request.OffsetDeleteRequestTopic] = ...) -> None: ...
    class response:
        class OffsetDeleteResponsePartition:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class OffsetDeleteResponseTopic:
            name: str
            partitions: Sequence[offset_delete.response.OffsetDeleteResponsePartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[offset_delete.response.OffsetDeleteResponsePartition] = ...) -> None: ...
        class OffsetDeleteResponse:
            error_code: int
            throttle_time_ms: int
            topics: Sequence[offset_delete.response.OffsetDeleteResponseTopic]
            def __init__(self, *, error_code: int = ..., throttle_time_ms: int = ..., topics: Sequence[offset_delete.response.OffsetDeleteResponseTopic] = ...) -> None: ...
    OffsetDeleteRequestPartition = offset_delete.request.OffsetDeleteRequestPartition
    OffsetDeleteRequestTopic = offset_delete.request.OffsetDeleteRequestTopic
    OffsetDeleteRequest = offset_delete.request.OffsetDeleteRequest
    OffsetDeleteResponsePartition = offset_delete.response.OffsetDeleteResponsePartition
    OffsetDeleteResponseTopic = offset_delete.response.OffsetDeleteResponseTopic
    OffsetDeleteResponse = offset_delete.response.OffsetDeleteResponse

class offset_fetch:
    class request:
        class OffsetFetchRequestTopics:
            topic_id: UUID | None
            partition_indexes: Sequence[int]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partition_indexes: Sequence[int] = ..., name: str = ...) -> None: ...
        class OffsetFetchRequestGroup:
            group_id: str
            member_id: str | None
            member_epoch: int
            topics: Sequence[offset_fetch.request.OffsetFetchRequestTopics] | None
            def __init__(self, *, group_id: str = ..., member_id: str | None = ..., member_epoch: int = ..., topics: Sequence[offset_fetch.request.OffsetFetchRequestTopics] | None = ...) -> None: ...
        class OffsetFetchRequestTopic:
            name: str
            partition_indexes: Sequence[int]
            def __init__(self, *, name: str = ..., partition_indexes: Sequence[int] = ...) -> None: ...
        class OffsetFetchRequest:
            groups: Sequence[offset_fetch.request.OffsetFetchRequestGroup]
            require_stable: bool
            group_id: str
            topics: Sequence[offset_fetch.request.OffsetFetchRequestTopic] | None
            def __init__(self, *, groups: Sequence[offset_fetch.request.OffsetFetchRequestGroup] = ..., require_stable: bool = ..., group_id: str = ..., topics: Sequence[offset_fetch.request.OffsetFetchRequestTopic] | None = ...) -> None: ...
    class response:
        class OffsetFetchResponsePartitions:
            partition_index: int
            committed_offset: int
            committed_leader_epoch: int
            metadata: str | None
            error_code: int
            def __init__(self, *, partition_index: int = ..., committed_offset: int = ..., committed_leader_epoch: int = ..., metadata: str | None = ..., error_code: int = ...) -> None: ...
        class OffsetFetchResponseTopics:
            topic_id: UUID | None
            partitions: Sequence[offset_fetch.response.OffsetFetchResponsePartitions]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[offset_fetch.response.OffsetFetchResponsePartitions] = ..., name: str = ...) -> None: ...
        class OffsetFetchResponseGroup:
            group_id: str
            topics: Sequence[offset_fetch.response.OffsetFetchResponseTopics]
            error_code: int
            def __init__(self, *, group_id: str = ..., topics: Sequence[offset_fetch.response.OffsetFetchResponseTopics] = ..., error_code: int = ...) -> None: ...
        class OffsetFetchResponsePartition:
            partition_index: int
            committed_offset: int
            committed_leader_epoch: int
            metadata: str | None
            error_code: int
            def __init__(self, *, partition_index: int = ..., committed_offset: int = ..., committed_leader_epoch: int = ..., metadata: str | None = ..., error_code: int = ...) -> None: ...
        class OffsetFetchResponseTopic:
            name: str
            partitions: Sequence[offset_fetch.response.OffsetFetchResponsePartition]
            def __init__(self, *, name: str = ..., partitions: Sequence[offset_fetch.response.OffsetFetchResponsePartition] = ...) -> None: ...
        class OffsetFetchResponse:
            throttle_time_ms: int
            groups: Sequence[offset_fetch.response.OffsetFetchResponseGroup]
            topics: Sequence[offset_fetch.response.OffsetFetchResponseTopic]
            error_code: int
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[offset_fetch.response.OffsetFetchResponseGroup] = ..., topics: Sequence[offset_fetch.response.OffsetFetchResponseTopic] = ..., error_code: int = ...) -> None: ...
    OffsetFetchRequestTopics = offset_fetch.request.OffsetFetchRequestTopics
    OffsetFetchRequestGroup = offset_fetch.request.OffsetFetchRequestGroup
    OffsetFetchRequestTopic = offset_fetch.request.OffsetFetchRequestTopic
    OffsetFetchRequest = offset_fetch.request.OffsetFetchRequest
    OffsetFetchResponsePartitions = offset_fetch.response.OffsetFetchResponsePartitions
    OffsetFetchResponseTopics = offset_fetch.response.OffsetFetchResponseTopics
    OffsetFetchResponseGroup = offset_fetch.response.OffsetFetchResponseGroup
    OffsetFetchResponsePartition = offset_fetch.response.OffsetFetchResponsePartition
    OffsetFetchResponseTopic = offset_fetch.response.OffsetFetchResponseTopic
    OffsetFetchResponse = offset_fetch.response.OffsetFetchResponse

class offset_for_leader_epoch:
    class request:
        class OffsetForLeaderPartition:
            partition: int
            current_leader_epoch: int
            leader_epoch: int
            def __init__(self, *, partition: int = ..., current_leader_epoch: int = ..., leader_epoch: int = ...) -> None: ...
        class OffsetForLeaderTopic:
            topic: str
            partitions: Sequence[offset_for_leader_epoch.request.OffsetForLeaderPartition]
            def __init__(self, *, topic: str = ..., partitions: Sequence[offset_for_leader_epoch.request.OffsetForLeaderPartition] = ...) -> None: ...
        class OffsetForLeaderEpochRequest:
            replica_id: int
            topics: Sequence[offset_for_leader_epoch.request.OffsetForLeaderTopic]
            def __init__(self, *, replica_id: int = ..., topics: Sequence[offset_for_leader_epoch.request.OffsetForLeaderTopic] = ...) -> None: ...
    class response:
        class EpochEndOffset:
            error_code: int
            partition: int
            leader_epoch: int
            end_offset: int
            def __init__(self, *, error_code: int = ..., partition: int = ..., leader_epoch: int = ..., end_offset: int = ...) -> None: ...
        class OffsetForLeaderTopicResult:
            topic: str
            partitions: Sequence[offset_for_leader_epoch.response.EpochEndOffset]
            def __init__(self, *, topic: str = ..., partitions: Sequence[offset_for_leader_epoch.response.EpochEndOffset] = ...) -> None: ...
        class OffsetForLeaderEpochResponse:
            throttle_time_ms: int
            topics: Sequence[offset_for_leader_epoch.response.OffsetForLeaderTopicResult]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[offset_for_leader_epoch.response.OffsetForLeaderTopicResult] = ...) -> None: ...
    OffsetForLeaderPartition = offset_for_leader_epoch.request.OffsetForLeaderPartition
    OffsetForLeaderTopic = offset_for_leader_epoch.request.OffsetForLeaderTopic
    OffsetForLeaderEpochRequest = offset_for_leader_epoch.request.OffsetForLeaderEpochRequest
    EpochEndOffset = offset_for_leader_epoch.response.EpochEndOffset
    OffsetForLeaderTopicResult = offset_for_leader_epoch.response.OffsetForLeaderTopicResult
    OffsetForLeaderEpochResponse = offset_for_leader_epoch.response.OffsetForLeaderEpochResponse

class produce:
    class request:
        class PartitionProduceData:
            index: int
            records: Bytes | None
            def __init__(self, *, index: int = ..., records: Bytes | None = ...) -> None: ...
        class TopicProduceData:
            topic_id: UUID | None
            partition_data: Sequence[produce.request.PartitionProduceData]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partition_data: Sequence[produce.request.PartitionProduceData] = ..., name: str = ...) -> None: ...
        class ProduceRequest:
            transactional_id: str | None
            acks: int
            timeout_ms: int
            topic_data: Sequence[produce.request.TopicProduceData]
            def __init__(self, *, transactional_id: str | None = ..., acks: int = ..., timeout_ms: int = ..., topic_data: Sequence[produce.request.TopicProduceData] = ...) -> None: ...
    class response:
        class BatchIndexAndErrorMessage:
            batch_index: int
            batch_index_error_message: str | None
            def __init__(self, *, batch_index: int = ..., batch_index_error_message: str | None = ...) -> None: ...
        class LeaderIdAndEpoch:
            leader_id: int
            leader_epoch: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class PartitionProduceResponse:
            index: int
            error_code: int
            base_offset: int
            log_append_time_ms: int
            log_start_offset: int
            record_errors: Sequence[produce.response.BatchIndexAndErrorMessage]
            error_message: str | None
            current_leader: produce.response.LeaderIdAndEpoch
            def __init__(self, *, index: int = ..., error_code: int = ..., base_offset: int = ..., log_append_time_ms: int = ..., log_start_offset: int = ..., record_errors: Sequence[produce.response.BatchIndexAndErrorMessage] = ..., error_message: str | None = ..., current_leader: produce.response.LeaderIdAndEpoch = ...) -> None: ...
        class TopicProduceResponse:
            topic_id: UUID | None
            partition_responses: Sequence[produce.response.PartitionProduceResponse]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partition_responses: Sequence[produce.response.PartitionProduceResponse] = ..., name: str = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            rack: str | None
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ...) -> None: ...
        class ProduceResponse:
            responses: Sequence[produce.response.TopicProduceResponse]
            throttle_time_ms: int
            node_endpoints: Sequence[produce.response.NodeEndpoint]
            def __init__(self, *, responses: Sequence[produce.response.TopicProduceResponse] = ..., throttle_time_ms: int = ..., node_endpoints: Sequence[produce.response.NodeEndpoint] = ...) -> None: ...
    PartitionProduceData = produce.request.PartitionProduceData
    TopicProduceData = produce.request.TopicProduceData
    ProduceRequest = produce.request.ProduceRequest
    BatchIndexAndErrorMessage = produce.response.BatchIndexAndErrorMessage
    LeaderIdAndEpoch = produce.response.LeaderIdAndEpoch
    PartitionProduceResponse = produce.response.PartitionProduceResponse
    TopicProduceResponse = produce.response.TopicProduceResponse
    NodeEndpoint = produce.response.NodeEndpoint
    ProduceResponse = produce.response.ProduceResponse

class push_telemetry:
    class request:
        class PushTelemetryRequest:
            client_instance_id: UUID | None
            subscription_id: int
            terminating: bool
            compression_type: int
            metrics: Bytes
            def __init__(self, *, client_instance_id: UUID | None = ..., subscription_id: int = ..., terminating: bool = ..., compression_type: int = ..., metrics: Bytes = ...) -> None: ...
    class response:
        class PushTelemetryResponse:
            throttle_time_ms: int
            error_code: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ...) -> None: ...
    PushTelemetryRequest = push_telemetry.request.PushTelemetryRequest
    PushTelemetryResponse = push_telemetry.response.PushTelemetryResponse

class read_share_group_state:
    class request:
        class PartitionData:
            partition: int
            leader_epoch: int
            def __init__(self, *, partition: int = ..., leader_epoch: int = ...) -> None: ...
        class ReadStateData:
            topic_id: UUID | None
            partitions: Sequence[read_share_group_state.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[read_share_group_state.request.PartitionData] = ...) -> None: ...
        class ReadShareGroupStateRequest:
            group_id: str
            topics: Sequence[read_share_group_state.request.ReadStateData]
            def __init__(self, *, group_id: str = ..., topics: Sequence[read_share_group_state.request.ReadStateData] = ...) -> None: ...
    class response:
        class StateBatch:
            first_offset: int
            last_offset: int
            delivery_state: int
            delivery_count: int
            def __init__(self, *, first_offset: int = ..., last_offset: int = ..., delivery_state: int = ..., delivery_count: int = ...) -> None: ...
        class PartitionResult:
            partition: int
            error_code: int
            error_message: str | None
            state_epoch: int
            start_offset: int
            state_batches: Sequence[read_share_group_state.response.StateBatch]
            def __init__(self, *, partition: int = ..., error_code: int = ..., error_message: str | None = ..., state_epoch: int = ..., start_offset: int = ..., state_batches: Sequence[read_share_group_state.response.StateBatch] = ...) -> None: ...
        class ReadStateResult:
            topic_id: UUID | None
            partitions: Sequence[read_share_group_state.response.PartitionResult]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[read_share_group_state.response.PartitionResult] = ...) -> None: ...
        class ReadShareGroupStateResponse:
            results: Sequence[read_share_group_state.response.ReadStateResult]
            def __init__(self, *, results: Sequence[read_share_group_state.response.ReadStateResult] = ...) -> None: ...
    PartitionData = read_share_group_state.request.PartitionData
    ReadStateData = read_share_group_state.request.ReadStateData
    ReadShareGroupStateRequest = read_share_group_state.request.ReadShareGroupStateRequest
    StateBatch = read_share_group_state.response.StateBatch
    PartitionResult = read_share_group_state.response.PartitionResult
    ReadStateResult = read_share_group_state.response.ReadStateResult
    ReadShareGroupStateResponse = read_share_group_state.response.ReadShareGroupStateResponse

class read_share_group_state_summary:
    class request:
        class PartitionData:
            partition: int
            leader_epoch: int
            def __init__(self, *, partition: int = ..., leader_epoch: int = ...) -> None: ...
        class ReadStateSummaryData:
            topic_id: UUID | None
            partitions: Sequence[read_share_group_state_summary.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[read_share_group_state_summary.request.PartitionData] = ...) -> None: ...
        class ReadShareGroupStateSummaryRequest:
            group_id: str
            topics: Sequence[read_share_group_state_summary.request.ReadStateSummaryData]
            def __init__(self, *, group_id: str = ..., topics: Sequence[read_share_group_state_summary.request.ReadStateSummaryData] = ...) -> None: ...
    class response:
        class PartitionResult:
            partition: int
            error_code: int
            error_message: str | None
            state_epoch: int
            leader_epoch: int
            start_offset: int
            delivery_complete_count: int
            def __init__(self, *, partition: int = ..., error_code: int = ..., error_message: str | None = ..., state_epoch: int = ..., leader_epoch: int = ..., start_offset: int = ..., delivery_complete_count: int = ...) -> None: ...
        class ReadStateSummaryResult:
            topic_id: UUID | None
            partitions: Sequence[read_share_group_state_summary.response.PartitionResult]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[read_share_group_state_summary.response.PartitionResult] = ...) -> None: ...
        class ReadShareGroupStateSummaryResponse:
            results: Sequence[read_share_group_state_summary.response.ReadStateSummaryResult]
            def __init__(self, *, results: Sequence[read_share_group_state_summary.response.ReadStateSummaryResult] = ...) -> None: ...
    PartitionData = read_share_group_state_summary.request.PartitionData
    ReadStateSummaryData = read_share_group_state_summary.request.ReadStateSummaryData
    ReadShareGroupStateSummaryRequest = read_share_group_state_summary.request.ReadShareGroupStateSummaryRequest
    PartitionResult = read_share_group_state_summary.response.PartitionResult
    ReadStateSummaryResult = read_share_group_state_summary.response.ReadStateSummaryResult
    ReadShareGroupStateSummaryResponse = read_share_group_state_summary.response.ReadShareGroupStateSummaryResponse

class remove_raft_voter:
    class request:
        class RemoveRaftVoterRequest:
            cluster_id: str | None
            voter_id: int
            voter_directory_id: UUID | None
            def __init__(self, *, cluster_id: str | None = ..., voter_id: int = ..., voter_directory_id: UUID | None = ...) -> None: ...
    class response:
        class RemoveRaftVoterResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    RemoveRaftVoterRequest = remove_raft_voter.request.RemoveRaftVoterRequest
    RemoveRaftVoterResponse = remove_raft_voter.response.RemoveRaftVoterResponse

class renew_delegation_token:
    class request:
        class RenewDelegationTokenRequest:
            hmac: Bytes
            renew_period_ms: int
            def __init__(self, *, hmac: Bytes = ..., renew_period_ms: int = ...) -> None: ...
    class response:
        class RenewDelegationTokenResponse:
            error_code: int
            expiry_timestamp_ms: int
            throttle_time_ms: int
            def __init__(self, *, error_code: int = ..., expiry_timestamp_ms: int = ..., throttle_time_ms: int = ...) -> None: ...
    RenewDelegationTokenRequest = renew_delegation_token.request.RenewDelegationTokenRequest
    RenewDelegationTokenResponse = renew_delegation_token.response.RenewDelegationTokenResponse

class sasl_authenticate:
    class request:
        class SaslAuthenticateRequest:
            auth_bytes: Bytes
            def __init__(self, *, auth_bytes: Bytes = ...) -> None: ...
    class response:
        class SaslAuthenticateResponse:
            error_code: int
            error_message: str | None
            auth_bytes: Bytes
            session_lifetime_ms: int
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., auth_bytes: Bytes = ..., session_lifetime_ms: int = ...) -> None: ...
    SaslAuthenticateRequest = sasl_authenticate.request.SaslAuthenticateRequest
    SaslAuthenticateResponse = sasl_authenticate.response.SaslAuthenticateResponse

class sasl_handshake:
    class request:
        class SaslHandshakeRequest:
            mechanism: str
            def __init__(self, *, mechanism: str = ...) -> None: ...
    class response:
        class SaslHandshakeResponse:
            error_code: int
            mechanisms: Sequence[str]
            def __init__(self, *, error_code: int = ..., mechanisms: Sequence[str] = ...) -> None: ...
    SaslHandshakeRequest = sasl_handshake.request.SaslHandshakeRequest
    SaslHandshakeResponse = sasl_handshake.response.SaslHandshakeResponse

class share_acknowledge:
    class request:
        class AcknowledgementBatch:
            first_offset: int
            last_offset: int
            acknowledge_types: Sequence[int]
            def __init__(self, *, first_offset: int = ..., last_offset: int = ..., acknowledge_types: Sequence[int] = ...) -> None: ...
        class AcknowledgePartition:
            partition_index: int
            acknowledgement_batches: Sequence[share_acknowledge.request.AcknowledgementBatch]
            def __init__(self, *, partition_index: int = ..., acknowledgement_batches: Sequence[share_acknowledge.request.AcknowledgementBatch] = ...) -> None: ...
        class AcknowledgeTopic:
            topic_id: UUID | None
            partitions: Sequence[share_acknowledge.request.AcknowledgePartition]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[share_acknowledge.request.AcknowledgePartition] = ...) -> None: ...
        class ShareAcknowledgeRequest:
            group_id: str | None
            member_id: str | None
            share_session_epoch: int
            is_renew_ack: bool
            topics: Sequence[share_acknowledge.request.AcknowledgeTopic]
            def __init__(self, *, group_id: str | None = ..., member_id: str | None = ..., share_session_epoch: int = ..., is_renew_ack: bool = ..., topics: Sequence[share_acknowledge.request.AcknowledgeTopic] = ...) -> None: ...
    class response:
        class LeaderIdAndEpoch:
            leader_id: int
            leader_epoch: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class PartitionData:
            partition_index: int
            error_code: int
            error_message: str | None
            current_leader: share_acknowledge.response.LeaderIdAndEpoch
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ..., current_leader: share_acknowledge.response.LeaderIdAndEpoch = ...) -> None: ...
        class ShareAcknowledgeTopicResponse:
            topic_id: UUID | None
            partitions: Sequence[share_acknowledge.response.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[share_acknowledge.response.PartitionData] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            rack: str | None
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ...) -> None: ...
        class ShareAcknowledgeResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            acquisition_lock_timeout_ms: int
            responses: Sequence[share_acknowledge.response.ShareAcknowledgeTopicResponse]
            node_endpoints: Sequence[share_acknowledge.response.NodeEndpoint]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., acquisition_lock_timeout_ms: int = ..., responses: Sequence[share_acknowledge.response.ShareAcknowledgeTopicResponse] = ..., node_endpoints: Sequence[share_acknowledge.response.NodeEndpoint] = ...) -> None: ...
    AcknowledgementBatch = share_acknowledge.request.AcknowledgementBatch
    AcknowledgePartition = share_acknowledge.request.AcknowledgePartition
    AcknowledgeTopic = share_acknowledge.request.AcknowledgeTopic
    ShareAcknowledgeRequest = share_acknowledge.request.ShareAcknowledgeRequest
    LeaderIdAndEpoch = share_acknowledge.response.LeaderIdAndEpoch
    PartitionData = share_acknowledge.response.PartitionData
    ShareAcknowledgeTopicResponse = share_acknowledge.response.ShareAcknowledgeTopicResponse
    NodeEndpoint = share_acknowledge.response.NodeEndpoint
    ShareAcknowledgeResponse = share_acknowledge.response.ShareAcknowledgeResponse

class share_fetch:
    class request:
        class AcknowledgementBatch:
            first_offset: int
            last_offset: int
            acknowledge_types: Sequence[int]
            def __init__(self, *, first_offset: int = ..., last_offset: int = ..., acknowledge_types: Sequence[int] = ...) -> None: ...
        class FetchPartition:
            partition_index: int
            acknowledgement_batches: Sequence[share_fetch.request.AcknowledgementBatch]
            def __init__(self, *, partition_index: int = ..., acknowledgement_batches: Sequence[share_fetch.request.AcknowledgementBatch] = ...) -> None: ...
        class FetchTopic:
            topic_id: UUID | None
            partitions: Sequence[share_fetch.request.FetchPartition]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[share_fetch.request.FetchPartition] = ...) -> None: ...
        class ForgottenTopic:
            topic_id: UUID | None
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[int] = ...) -> None: ...
        class ShareFetchRequest:
            group_id: str | None
            member_id: str | None
            share_session_epoch: int
            max_wait_ms: int
            min_bytes: int
            max_bytes: int
            max_records: int
            batch_size: int
            share_acquire_mode: int
            is_renew_ack: bool
            topics: Sequence[share_fetch.request.FetchTopic]
            forgotten_topics_data: Sequence[share_fetch.request.ForgottenTopic]
            def __init__(self, *, group_id: str | None = ..., member_id: str | None = ..., share_session_epoch: int = ..., max_wait_ms: int = ..., min_bytes: int = ..., max_bytes: int = ..., max_records: int = ..., batch_size: int = ..., share_acquire_mode: int = ..., is_renew_ack: bool = ..., topics: Sequence[share_fetch.request.FetchTopic] = ..., forgotten_topics_data: Sequence[share_fetch.request.ForgottenTopic] = ...) -> None: ...
    class response:
        class LeaderIdAndEpoch:
            leader_id: int
            leader_epoch: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ...) -> None: ...
        class AcquiredRecords:
            first_offset: int
            last_offset: int
            delivery_count: int
            def __init__(self, *, first_offset: int = ..., last_offset: int = ..., delivery_count: int = ...) -> None: ...
        class PartitionData:
            partition_index: int
            error_code: int
            error_message: str | None
            acknowledge_error_code: int
            acknowledge_error_message: str | None
            current_leader: share_fetch.response.LeaderIdAndEpoch
            records: Bytes
            acquired_records: Sequence[share_fetch.response.AcquiredRecords]
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., error_message: str | None = ..., acknowledge_error_code: int = ..., acknowledge_error_message: str | None = ..., current_leader: share_fetch.response.LeaderIdAndEpoch = ..., records: Bytes = ..., acquired_records: Sequence[share_fetch.response.AcquiredRecords] = ...) -> None: ...
        class ShareFetchableTopicResponse:
            topic_id: UUID | None
            partitions: Sequence[share_fetch.response.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[share_fetch.response.PartitionData] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            rack: str | None
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ..., rack: str | None = ...) -> None: ...
        class ShareFetchResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            acquisition_lock_timeout_ms: int
            responses: Sequence[share_fetch.response.ShareFetchableTopicResponse]
            node_endpoints: Sequence[share_fetch.response.NodeEndpoint]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., acquisition_lock_timeout_ms: int = ..., responses: Sequence[share_fetch.response.ShareFetchableTopicResponse] = ..., node_endpoints: Sequence[share_fetch.response.NodeEndpoint] = ...) -> None: ...
    AcknowledgementBatch = share_fetch.request.AcknowledgementBatch
    FetchPartition = share_fetch.request.FetchPartition
    FetchTopic = share_fetch.request.FetchTopic
    ForgottenTopic = share_fetch.request.ForgottenTopic
    ShareFetchRequest = share_fetch.request.ShareFetchRequest
    LeaderIdAndEpoch = share_fetch.response.LeaderIdAndEpoch
    AcquiredRecords = share_fetch.response.AcquiredRecords
    PartitionData = share_fetch.response.PartitionData
    ShareFetchableTopicResponse = share_fetch.response.ShareFetchableTopicResponse
    NodeEndpoint = share_fetch.response.NodeEndpoint
    ShareFetchResponse = share_fetch.response.ShareFetchResponse

class share_group_describe:
    class request:
        class ShareGroupDescribeRequest:
            group_ids: Sequence[str]
            include_authorized_operations: bool
            def __init__(self, *, group_ids: Sequence[str] = ..., include_authorized_operations: bool = ...) -> None: ...
    class response:
        class TopicPartitions:
            topic_id: UUID | None
            topic_name: str
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., topic_name: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class Assignment:
            topic_partitions: Sequence[share_group_describe.response.TopicPartitions]
            def __init__(self, *, topic_partitions: Sequence[share_group_describe.response.TopicPartitions] = ...) -> None: ...
        class Member:
            member_id: str
            rack_id: str | None
            member_epoch: int
            client_id: str
            client_host: str
            subscribed_topic_names: Sequence[str]
            assignment: share_group_describe.response.Assignment
            def __init__(self, *, member_id: str = ..., rack_id: str | None = ..., member_epoch: int = ..., client_id: str = ..., client_host: str = ..., subscribed_topic_names: Sequence[str] = ..., assignment: share_group_describe.response.Assignment = ...) -> None: ...
        class DescribedGroup:
            error_code: int
            error_message: str | None
            group_id: str
            group_state: str
            group_epoch: int
            assignment_epoch: int
            assignor_name: str
            members: Sequence[share_group_describe.response.Member]
            authorized_operations: int
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., group_id: str = ..., group_state: str = ..., group_epoch: int = ..., assignment_epoch: int = ..., assignor_name: str = ..., members: Sequence[share_group_describe.response.Member] = ..., authorized_operations: int = ...) -> None: ...
        class ShareGroupDescribeResponse:
            throttle_time_ms: int
            groups: Sequence[share_group_describe.response.DescribedGroup]
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[share_group_describe.response.DescribedGroup] = ...) -> None: ...
    ShareGroupDescribeRequest = share_group_describe.request.ShareGroupDescribeRequest
    TopicPartitions = share_group_describe.response.TopicPartitions
    Assignment = share_group_describe.response.Assignment
    Member = share_group_describe.response.Member
    DescribedGroup = share_group_describe.response.DescribedGroup
    ShareGroupDescribeResponse = share_group_describe.response.ShareGroupDescribeResponse

class share_group_heartbeat:
    class request:
        class ShareGroupHeartbeatRequest:
            group_id: str
            member_id: str
            member_epoch: int
            rack_id: str | None
            subscribed_topic_names: Sequence[str] | None
            def __init__(self, *, group_id: str = ..., member_id: str = ..., member_epoch: int = ..., rack_id: str | None = ..., subscribed_topic_names: Sequence[str] | None = ...) -> None: ...
    class response:
        class TopicPartitions:
            topic_id: UUID | None
            partitions: Sequence[int]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[int] = ...) -> None: ...
        class Assignment:
            topic_partitions: Sequence[share_group_heartbeat.response.TopicPartitions]
            def __init__(self, *, topic_partitions: Sequence[share_group_heartbeat.response.TopicPartitions] = ...) -> None: ...
        class ShareGroupHeartbeatResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            member_id: str | None
            member_epoch: int
            heartbeat_interval_ms: int
            assignment: share_group_heartbeat.response.Assignment | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., member_id: str | None = ..., member_epoch: int = ..., heartbeat_interval_ms: int = ..., assignment: share_group_heartbeat.response.Assignment | None = ...) -> None: ...
    ShareGroupHeartbeatRequest = share_group_heartbeat.request.ShareGroupHeartbeatRequest
    TopicPartitions = share_group_heartbeat.response.TopicPartitions
    Assignment = share_group_heartbeat.response.Assignment
    ShareGroupHeartbeatResponse = share_group_heartbeat.response.ShareGroupHeartbeatResponse

class snapshot_footer_record:
    class data:
        class SnapshotFooterRecord:
            version: int
            def __init__(self, *, version: int = ...) -> None: ...
    SnapshotFooterRecord = snapshot_footer_record.data.SnapshotFooterRecord

class snapshot_header_record:
    class data:
        class SnapshotHeaderRecord:
            version: int
            last_contained_log_timestamp: int
            def __init__(self, *, version: int = ..., last_contained_log_timestamp: int = ...) -> None: ...
    SnapshotHeaderRecord = snapshot_header_record.data.SnapshotHeaderRecord

class streams_group_describe:
    class request:
        class StreamsGroupDescribeRequest:
            group_ids: Sequence[str]
            include_authorized_operations: bool
            include_topology_description: bool
            def __init__(self, *, group_ids: Sequence[str] = ..., include_authorized_operations: bool = ..., include_topology_description: bool = ...) -> None: ...
    class response:
        class KeyValue:
            key: str
            value: str
            def __init__(self, *, key: str = ..., value: str = ...) -> None: ...
        class TopicInfo:
            name: str
            partitions: int
            replication_factor: int
            topic_configs: Sequence[streams_group_describe.response.KeyValue]
            def __init__(self, *, name: str = ..., partitions: int = ..., replication_factor: int = ..., topic_configs: Sequence[streams_group_describe.response.KeyValue] = ...) -> None: ...
        class Subtopology:
            subtopology_id: str
            source_topics: Sequence[str]
            repartition_sink_topics: Sequence[str]
            state_changelog_topics: Sequence[streams_group_describe.response.TopicInfo]
            repartition_source_topics: Sequence[streams_group_describe.response.TopicInfo]
            def __init__(self, *, subtopology_id: str = ..., source_topics: Sequence[str] = ..., repartition_sink_topics: Sequence[str] = ..., state_changelog_topics: Sequence[streams_group_describe.response.TopicInfo] = ..., repartition_source_topics: Sequence[streams_group_describe.response.TopicInfo] = ...) -> None: ...
        class Topology:
            epoch: int
            subtopologies: Sequence[streams_group_describe.response.Subtopology] | None
            def __init__(self, *, epoch: int = ..., subtopologies: Sequence[streams_group_describe.response.Subtopology] | None = ...) -> None: ...
        class Endpoint:
            host: str
            port: int
            def __init__(self, *, host: str = ..., port: int = ...) -> None: ...
        class TaskOffset:
            subtopology_id: str
            partition: int
            offset: int
            def __init__(self, *, subtopology_id: str = ..., partition: int = ..., offset: int = ...) -> None: ...
        class TaskIds:
            subtopology_id: str
            partitions: Sequence[int]
            def __init__(self, *, subtopology_id: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class Assignment:
            active_tasks: Sequence[streams_group_describe.response.TaskIds]
            standby_tasks: Sequence[streams_group_describe.response.TaskIds]
            warmup_tasks: Sequence[streams_group_describe.response.TaskIds]
            def __init__(self, *, active_tasks: Sequence[streams_group_describe.response.TaskIds] = ..., standby_tasks: Sequence[streams_group_describe.response.TaskIds] = ..., warmup_tasks: Sequence[streams_group_describe.response.TaskIds] = ...) -> None: ...
        class Member:
            member_id: str
            member_epoch: int
            instance_id: str | None
            rack_id: str | None
            client_id: str
            client_host: str
            topology_epoch: int
            process_id: str
            user_endpoint: streams_group_describe.response.Endpoint | None
            client_tags: Sequence[streams_group_describe.response.KeyValue]
            task_offsets: Sequence[streams_group_describe.response.TaskOffset]
            task_end_offsets: Sequence[streams_group_describe.response.TaskOffset]
            assignment: streams_group_describe.response.Assignment
            target_assignment: streams_group_describe.response.Assignment
            is_classic: bool
            def __init__(self, *, member_id: str = ..., member_epoch: int = ..., instance_id: str | None = ..., rack_id: str | None = ..., client_id: str = ..., client_host: str = ..., topology_epoch: int = ..., process_id: str = ..., user_endpoint: streams_group_describe.response.Endpoint | None = ..., client_tags: Sequence[streams_group_describe.response.KeyValue] = ..., task_offsets: Sequence[streams_group_describe.response.TaskOffset] = ..., task_end_offsets: Sequence[streams_group_describe.response.TaskOffset] = ..., assignment: streams_group_describe.response.Assignment = ..., target_assignment: streams_group_describe.response.Assignment = ..., is_classic: bool = ...) -> None: ...
        class TopologyDescriptionNode:
            name: str
            node_type: int
            source_topics: Sequence[str]
            sink_topic: str | None
            stores: Sequence[str]
            successors: Sequence[str]
            def __init__(self, *, name: str = ..., node_type: int = ..., source_topics: Sequence[str] = ..., sink_topic: str | None = ..., stores: Sequence[str] = ..., successors: Sequence[str] = ...) -> None: ...
        class TopologyDescriptionSubtopology:
            subtopology_id: str
            nodes: Sequence[streams_group_describe.response.TopologyDescriptionNode]
            def __init__(self, *, subtopology_id: str = ..., nodes: Sequence[streams_group_describe.response.TopologyDescriptionNode] = ...) -> None: ...
        class TopologyDescriptionGlobalStore:
            source: streams_group_describe.response.TopologyDescriptionNode
            processor: streams_group_describe.response.TopologyDescriptionNode
            def __init__(self, *, source: streams_group_describe.response.TopologyDescriptionNode = ..., processor: streams_group_describe.response.TopologyDescriptionNode = ...) -> None: ...
        class TopologyDescription:
            subtopologies: Sequence[streams_group_describe.response.TopologyDescriptionSubtopology]
            global_stores: Sequence[streams_group_describe.response.TopologyDescriptionGlobalStore]
            def __init__(self, *, subtopologies: Sequence[streams_group_describe.response.TopologyDescriptionSubtopology] = ..., global_stores: Sequence[streams_group_describe.response.TopologyDescriptionGlobalStore] = ...) -> None: ...
        class DescribedGroup:
            error_code: int
            error_message: str | None
            group_id: str
            group_state: str
            group_epoch: int
            assignment_epoch: int
            topology: streams_group_describe.response.Topology | None
            members: Sequence[streams_group_describe.response.Member]
            authorized_operations: int
            topology_description: streams_group_describe.response.TopologyDescription | None
            topology_description_status: int
            assignor_name: str | None
            def __init__(self, *, error_code: int = ..., error_message: str | None = ..., group_id: str = ..., group_state: str = ..., group_epoch: int = ..., assignment_epoch: int = ..., topology: streams_group_describe.response.Topology | None = ..., members: Sequence[streams_group_describe.response.Member] = ..., authorized_operations: int = ..., topology_description: streams_group_describe.response.TopologyDescription | None = ..., topology_description_status: int = ..., assignor_name: str | None = ...) -> None: ...
        class StreamsGroupDescribeResponse:
            throttle_time_ms: int
            groups: Sequence[streams_group_describe.response.DescribedGroup]
            def __init__(self, *, throttle_time_ms: int = ..., groups: Sequence[streams_group_describe.response.DescribedGroup] = ...) -> None: ...
    StreamsGroupDescribeRequest = streams_group_describe.request.StreamsGroupDescribeRequest
    KeyValue = streams_group_describe.response.KeyValue
    TopicInfo = streams_group_describe.response.TopicInfo
    Subtopology = streams_group_describe.response.Subtopology
    Topology = streams_group_describe.response.Topology
    Endpoint = streams_group_describe.response.Endpoint
    TaskOffset = streams_group_describe.response.TaskOffset
    TaskIds = streams_group_describe.response.TaskIds
    Assignment = streams_group_describe.response.Assignment
    Member = streams_group_describe.response.Member
    TopologyDescriptionNode = streams_group_describe.response.TopologyDescriptionNode
    TopologyDescriptionSubtopology = streams_group_describe.response.TopologyDescriptionSubtopology
    TopologyDescriptionGlobalStore = streams_group_describe.response.TopologyDescriptionGlobalStore
    TopologyDescription = streams_group_describe.response.TopologyDescription
    DescribedGroup = streams_group_describe.response.DescribedGroup
    StreamsGroupDescribeResponse = streams_group_describe.response.StreamsGroupDescribeResponse

class streams_group_heartbeat:
    class request:
        class KeyValue:
            key: str
            value: str
            def __init__(self, *, key: str = ..., value: str = ...) -> None: ...
        class TopicInfo:
            name: str
            partitions: int
            replication_factor: int
            topic_configs: Sequence[streams_group_heartbeat.request.KeyValue]
            def __init__(self, *, name: str = ..., partitions: int = ..., replication_factor: int = ..., topic_configs: Sequence[streams_group_heartbeat.request.KeyValue] = ...) -> None: ...
        class CopartitionGroup:
            source_topics: Sequence[int]
            source_topic_regex: Sequence[int]
            repartition_source_topics: Sequence[int]
            def __init__(self, *, source_topics: Sequence[int] = ..., source_topic_regex: Sequence[int] = ..., repartition_source_topics: Sequence[int] = ...) -> None: ...
        class Subtopology:
            subtopology_id: str
            source_topics: Sequence[str]
            source_topic_regex: Sequence[str]
            state_changelog_topics: Sequence[streams_group_heartbeat.request.TopicInfo]
            repartition_sink_topics: Sequence[str]
            repartition_source_topics: Sequence[streams_group_heartbeat.request.TopicInfo]
            copartition_groups: Sequence[streams_group_heartbeat.request.CopartitionGroup]
            def __init__(self, *, subtopology_id: str = ..., source_topics: Sequence[str] = ..., source_topic_regex: Sequence[str] = ..., state_changelog_topics: Sequence[streams_group_heartbeat.request.TopicInfo] = ..., repartition_sink_topics: Sequence[str] = ..., repartition_source_topics: Sequence[streams_group_heartbeat.request.TopicInfo] = ..., copartition_groups: Sequence[streams_group_heartbeat.request.CopartitionGroup] = ...) -> None: ...
        class Topology:
            epoch: int
            subtopologies: Sequence[streams_group_heartbeat.request.Subtopology]
            def __init__(self, *, epoch: int = ..., subtopologies: Sequence[streams_group_heartbeat.request.Subtopology] = ...) -> None: ...
        class TaskIds:
            subtopology_id: str
            partitions: Sequence[int]
            def __init__(self, *, subtopology_id: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class Endpoint:
            host: str
            port: int
            def __init__(self, *, host: str = ..., port: int = ...) -> None: ...
        class TaskOffset:
            subtopology_id: str
            partition: int
            offset: int
            def __init__(self, *, subtopology_id: str = ..., partition: int = ..., offset: int = ...) -> None: ...
        class StreamsGroupHeartbeatRequest:
            group_id: str
            member_id: str
            member_epoch: int
            endpoint_information_epoch: int
            instance_id: str | None
            rack_id: str | None
            rebalance_timeout_ms: int
            topology: streams_group_heartbeat.request.Topology | None
            active_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None
            standby_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None
            warmup_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None
            process_id: str | None
            user_endpoint: streams_group_heartbeat.request.Endpoint | None
            client_tags: Sequence[streams_group_heartbeat.request.KeyValue] | None
            task_offsets: Sequence[streams_group_heartbeat.request.TaskOffset] | None
            task_end_offsets: Sequence[streams_group_heartbeat.request.TaskOffset] | None
            shutdown_application: bool
            def __init__(self, *, group_id: str = ..., member_id: str = ..., member_epoch: int = ..., endpoint_information_epoch: int = ..., instance_id: str | None = ..., rack_id: str | None = ..., rebalance_timeout_ms: int = ..., topology: streams_group_heartbeat.request.Topology | None = ..., active_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None = ..., standby_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None = ..., warmup_tasks: Sequence[streams_group_heartbeat.request.TaskIds] | None = ..., process_id: str | None = ..., user_endpoint: streams_group_heartbeat.request.Endpoint | None = ..., client_tags: Sequence[streams_group_heartbeat.request.KeyValue] | None = ..., task_offsets: Sequence[streams_group_heartbeat.request.TaskOffset] | None = ..., task_end_offsets: Sequence[streams_group_heartbeat.request.TaskOffset] | None = ..., shutdown_application: bool = ...) -> None: ...
    class response:
        class Status:
            status_code: int
            status_detail: str
            def __init__(self, *, status_code: int = ..., status_detail: str = ...) -> None: ...
        class TaskIds:
            subtopology_id: str
            partitions: Sequence[int]
            def __init__(self, *, subtopology_id: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class Endpoint:
            host: str
            port: int
            def __init__(self, *, host: str = ..., port: int = ...) -> None: ...
        class TopicPartition:
            topic: str
            partitions: Sequence[int]
            def __init__(self, *, topic: str = ..., partitions: Sequence[int] = ...) -> None: ...
        class EndpointToPartitions:
            user_endpoint: streams_group_heartbeat.response.Endpoint
            active_partitions: Sequence[streams_group_heartbeat.response.TopicPartition]
            standby_partitions: Sequence[streams_group_heartbeat.response.TopicPartition]
            def __init__(self, *, user_endpoint: streams_group_heartbeat.response.Endpoint = ..., active_partitions: Sequence[streams_group_heartbeat.response.TopicPartition] = ..., standby_partitions: Sequence[streams_group_heartbeat.response.TopicPartition] = ...) -> None: ...
        class StreamsGroupHeartbeatResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            member_id: str
            member_epoch: int
            heartbeat_interval_ms: int
            task_offset_interval_ms: int
            acceptable_recovery_lag: int
            status: Sequence[streams_group_heartbeat.response.Status] | None
            active_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None
            standby_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None
            warmup_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None
            topology_description_required: bool
            endpoint_information_epoch: int
            partitions_by_user_endpoint: Sequence[streams_group_heartbeat.response.EndpointToPartitions] | None
            acceptable_recovery_lag_legacy: int
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., member_id: str = ..., member_epoch: int = ..., heartbeat_interval_ms: int = ..., task_offset_interval_ms: int = ..., acceptable_recovery_lag: int = ..., status: Sequence[streams_group_heartbeat.response.Status] | None = ..., active_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None = ..., standby_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None = ..., warmup_tasks: Sequence[streams_group_heartbeat.response.TaskIds] | None = ..., topology_description_required: bool = ..., endpoint_information_epoch: int = ..., partitions_by_user_endpoint: Sequence[streams_group_heartbeat.response.EndpointToPartitions] | None = ..., acceptable_recovery_lag_legacy: int = ...) -> None: ...
    KeyValue = streams_group_heartbeat.request.KeyValue
    TopicInfo = streams_group_heartbeat.request.TopicInfo
    CopartitionGroup = streams_group_heartbeat.request.CopartitionGroup
    Subtopology = streams_group_heartbeat.request.Subtopology
    Topology = streams_group_heartbeat.request.Topology
    TaskOffset = streams_group_heartbeat.request.TaskOffset
    StreamsGroupHeartbeatRequest = streams_group_heartbeat.request.StreamsGroupHeartbeatRequest
    Status = streams_group_heartbeat.response.Status
    TopicPartition = streams_group_heartbeat.response.TopicPartition
    EndpointToPartitions = streams_group_heartbeat.response.EndpointToPartitions
    StreamsGroupHeartbeatResponse = streams_group_heartbeat.response.StreamsGroupHeartbeatResponse

class streams_group_topology_description_update:
    class request:
        class TopologyDescriptionNode:
            name: str
            node_type: int
            source_topics: Sequence[str]
            sink_topic: str | None
            stores: Sequence[str]
            successors: Sequence[str]
            def __init__(self, *, name: str = ..., node_type: int = ..., source_topics: Sequence[str] = ..., sink_topic: str | None = ..., stores: Sequence[str] = ..., successors: Sequence[str] = ...) -> None: ...
        class TopologyDescriptionSubtopology:
            subtopology_id: str
            nodes: Sequence[streams_group_topology_description_update.request.TopologyDescriptionNode]
            def __init__(self, *, subtopology_id: str = ..., nodes: Sequence[streams_group_topology_description_update.request.TopologyDescriptionNode] = ...) -> None: ...
        class TopologyDescriptionGlobalStore:
            source: streams_group_topology_description_update.request.TopologyDescriptionNode
            processor: streams_group_topology_description_update.request.TopologyDescriptionNode
            def __init__(self, *, source: streams_group_topology_description_update.request.TopologyDescriptionNode = ..., processor: streams_group_topology_description_update.request.TopologyDescriptionNode = ...) -> None: ...
        class TopologyDescription:
            subtopologies: Sequence[streams_group_topology_description_update.request.TopologyDescriptionSubtopology]
            global_stores: Sequence[streams_group_topology_description_update.request.TopologyDescriptionGlobalStore]
            def __init__(self, *, subtopologies: Sequence[streams_group_topology_description_update.request.TopologyDescriptionSubtopology] = ..., global_stores: Sequence[streams_group_topology_description_update.request.TopologyDescriptionGlobalStore] = ...) -> None: ...
        class StreamsGroupTopologyDescriptionUpdateRequest:
            group_id: str
            member_id: str
            topology_epoch: int
            topology_description: streams_group_topology_description_update.request.TopologyDescription
            def __init__(self, *, group_id: str = ..., member_id: str = ..., topology_epoch: int = ..., topology_description: streams_group_topology_description_update.request.TopologyDescription = ...) -> None: ...
    class response:
        class StreamsGroupTopologyDescriptionUpdateResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    TopologyDescriptionNode = streams_group_topology_description_update.request.TopologyDescriptionNode
    TopologyDescriptionSubtopology = streams_group_topology_description_update.request.TopologyDescriptionSubtopology
    TopologyDescriptionGlobalStore = streams_group_topology_description_update.request.TopologyDescriptionGlobalStore
    TopologyDescription = streams_group_topology_description_update.request.TopologyDescription
    StreamsGroupTopologyDescriptionUpdateRequest = streams_group_topology_description_update.request.StreamsGroupTopologyDescriptionUpdateRequest
    StreamsGroupTopologyDescriptionUpdateResponse = streams_group_topology_description_update.response.StreamsGroupTopologyDescriptionUpdateResponse

class sync_group:
    class request:
        class SyncGroupRequestAssignment:
            member_id: str
            assignment: Bytes
            def __init__(self, *, member_id: str = ..., assignment: Bytes = ...) -> None: ...
        class SyncGroupRequest:
            group_id: str
            generation_id: int
            member_id: str
            group_instance_id: str | None
            protocol_type: str | None
            protocol_name: str | None
            assignments: Sequence[sync_group.request.SyncGroupRequestAssignment]
            def __init__(self, *, group_id: str = ..., generation_id: int = ..., member_id: str = ..., group_instance_id: str | None = ..., protocol_type: str | None = ..., protocol_name: str | None = ..., assignments: Sequence[sync_group.request.SyncGroupRequestAssignment] = ...) -> None: ...
    class response:
        class SyncGroupResponse:
            throttle_time_ms: int
            error_code: int
            protocol_type: str | None
            protocol_name: str | None
            assignment: Bytes
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., protocol_type: str | None = ..., protocol_name: str | None = ..., assignment: Bytes = ...) -> None: ...
    SyncGroupRequestAssignment = sync_group.request.SyncGroupRequestAssignment
    SyncGroupRequest = sync_group.request.SyncGroupRequest
    SyncGroupResponse = sync_group.response.SyncGroupResponse

class txn_offset_commit:
    class request:
        class TxnOffsetCommitRequestPartition:
            partition_index: int
            committed_offset: int
            committed_leader_epoch: int
            committed_metadata: str | None
            def __init__(self, *, partition_index: int = ..., committed_offset: int = ..., committed_leader_epoch: int = ..., committed_metadata: str | None = ...) -> None: ...
        class TxnOffsetCommitRequestTopic:
            topic_id: UUID | None
            partitions: Sequence[txn_offset_commit.request.TxnOffsetCommitRequestPartition]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[txn_offset_commit.request.TxnOffsetCommitRequestPartition] = ..., name: str = ...) -> None: ...
        class TxnOffsetCommitRequest:
            transactional_id: str
            group_id: str
            producer_id: int
            producer_epoch: int
            generation_id_or_member_epoch: int
            member_id: str
            group_instance_id: str | None
            topics: Sequence[txn_offset_commit.request.TxnOffsetCommitRequestTopic]
            def __init__(self, *, transactional_id: str = ..., group_id: str = ..., producer_id: int = ..., producer_epoch: int = ..., generation_id_or_member_epoch: int = ..., member_id: str = ..., group_instance_id: str | None = ..., topics: Sequence[txn_offset_commit.request.TxnOffsetCommitRequestTopic] = ...) -> None: ...
    class response:
        class TxnOffsetCommitResponsePartition:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class TxnOffsetCommitResponseTopic:
            topic_id: UUID | None
            partitions: Sequence[txn_offset_commit.response.TxnOffsetCommitResponsePartition]
            name: str
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[txn_offset_commit.response.TxnOffsetCommitResponsePartition] = ..., name: str = ...) -> None: ...
        class TxnOffsetCommitResponse:
            throttle_time_ms: int
            topics: Sequence[txn_offset_commit.response.TxnOffsetCommitResponseTopic]
            def __init__(self, *, throttle_time_ms: int = ..., topics: Sequence[txn_offset_commit.response.TxnOffsetCommitResponseTopic] = ...) -> None: ...
    TxnOffsetCommitRequestPartition = txn_offset_commit.request.TxnOffsetCommitRequestPartition
    TxnOffsetCommitRequestTopic = txn_offset_commit.request.TxnOffsetCommitRequestTopic
    TxnOffsetCommitRequest = txn_offset_commit.request.TxnOffsetCommitRequest
    TxnOffsetCommitResponsePartition = txn_offset_commit.response.TxnOffsetCommitResponsePartition
    TxnOffsetCommitResponseTopic = txn_offset_commit.response.TxnOffsetCommitResponseTopic
    TxnOffsetCommitResponse = txn_offset_commit.response.TxnOffsetCommitResponse

class unregister_broker:
    class request:
        class UnregisterBrokerRequest:
            broker_id: int
            def __init__(self, *, broker_id: int = ...) -> None: ...
    class response:
        class UnregisterBrokerResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    UnregisterBrokerRequest = unregister_broker.request.UnregisterBrokerRequest
    UnregisterBrokerResponse = unregister_broker.response.UnregisterBrokerResponse

class unregister_controller:
    class request:
        class UnregisterControllerRequest:
            controller_id: int
            def __init__(self, *, controller_id: int = ...) -> None: ...
    class response:
        class UnregisterControllerResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
    UnregisterControllerRequest = unregister_controller.request.UnregisterControllerRequest
    UnregisterControllerResponse = unregister_controller.response.UnregisterControllerResponse

class update_features:
    class request:
        class FeatureUpdateKey:
            feature: str
            max_version_level: int
            upgrade_type: int
            allow_downgrade: bool
            def __init__(self, *, feature: str = ..., max_version_level: int = ..., upgrade_type: int = ..., allow_downgrade: bool = ...) -> None: ...
        class UpdateFeaturesRequest:
            timeout_ms: int
            feature_updates: Sequence[update_features.request.FeatureUpdateKey]
            validate_only: bool
            def __init__(self, *, timeout_ms: int = ..., feature_updates: Sequence[update_features.request.FeatureUpdateKey] = ..., validate_only: bool = ...) -> None: ...
    class response:
        class UpdatableFeatureResult:
            feature: str
            error_code: int
            error_message: str | None
            def __init__(self, *, feature: str = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class UpdateFeaturesResponse:
            throttle_time_ms: int
            error_code: int
            error_message: str | None
            results: Sequence[update_features.response.UpdatableFeatureResult]
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., error_message: str | None = ..., results: Sequence[update_features.response.UpdatableFeatureResult] = ...) -> None: ...
    FeatureUpdateKey = update_features.request.FeatureUpdateKey
    UpdateFeaturesRequest = update_features.request.UpdateFeaturesRequest
    UpdatableFeatureResult = update_features.response.UpdatableFeatureResult
    UpdateFeaturesResponse = update_features.response.UpdateFeaturesResponse

class update_raft_voter:
    class request:
        class Listener:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class KRaftVersionFeature:
            min_supported_version: int
            max_supported_version: int
            def __init__(self, *, min_supported_version: int = ..., max_supported_version: int = ...) -> None: ...
        class UpdateRaftVoterRequest:
            cluster_id: str | None
            current_leader_epoch: int
            voter_id: int
            voter_directory_id: UUID | None
            listeners: Sequence[update_raft_voter.request.Listener]
            k_raft_version_feature: update_raft_voter.request.KRaftVersionFeature
            def __init__(self, *, cluster_id: str | None = ..., current_leader_epoch: int = ..., voter_id: int = ..., voter_directory_id: UUID | None = ..., listeners: Sequence[update_raft_voter.request.Listener] = ..., k_raft_version_feature: update_raft_voter.request.KRaftVersionFeature = ...) -> None: ...
    class response:
        class CurrentLeader:
            leader_id: int
            leader_epoch: int
            host: str
            port: int
            def __init__(self, *, leader_id: int = ..., leader_epoch: int = ..., host: str = ..., port: int = ...) -> None: ...
        class UpdateRaftVoterResponse:
            throttle_time_ms: int
            error_code: int
            current_leader: update_raft_voter.response.CurrentLeader
            def __init__(self, *, throttle_time_ms: int = ..., error_code: int = ..., current_leader: update_raft_voter.response.CurrentLeader = ...) -> None: ...
    Listener = update_raft_voter.request.Listener
    KRaftVersionFeature = update_raft_voter.request.KRaftVersionFeature
    UpdateRaftVoterRequest = update_raft_voter.request.UpdateRaftVoterRequest
    CurrentLeader = update_raft_voter.response.CurrentLeader
    UpdateRaftVoterResponse = update_raft_voter.response.UpdateRaftVoterResponse

class vote:
    class request:
        class PartitionData:
            partition_index: int
            replica_epoch: int
            replica_id: int
            replica_directory_id: UUID | None
            voter_directory_id: UUID | None
            last_offset_epoch: int
            last_offset: int
            pre_vote: bool
            def __init__(self, *, partition_index: int = ..., replica_epoch: int = ..., replica_id: int = ..., replica_directory_id: UUID | None = ..., voter_directory_id: UUID | None = ..., last_offset_epoch: int = ..., last_offset: int = ..., pre_vote: bool = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[vote.request.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[vote.request.PartitionData] = ...) -> None: ...
        class VoteRequest:
            cluster_id: str | None
            voter_id: int
            topics: Sequence[vote.request.TopicData]
            include_flowlog_cluster_id: bool
            def __init__(self, *, cluster_id: str | None = ..., voter_id: int = ..., topics: Sequence[vote.request.TopicData] = ..., include_flowlog_cluster_id: bool = ...) -> None: ...
    class response:
        class PartitionData:
            partition_index: int
            error_code: int
            leader_id: int
            leader_epoch: int
            vote_granted: bool
            def __init__(self, *, partition_index: int = ..., error_code: int = ..., leader_id: int = ..., leader_epoch: int = ..., vote_granted: bool = ...) -> None: ...
        class TopicData:
            topic_name: str
            partitions: Sequence[vote.response.PartitionData]
            def __init__(self, *, topic_name: str = ..., partitions: Sequence[vote.response.PartitionData] = ...) -> None: ...
        class NodeEndpoint:
            node_id: int
            host: str
            port: int
            def __init__(self, *, node_id: int = ..., host: str = ..., port: int = ...) -> None: ...
        class VoteResponse:
            error_code: int
            topics: Sequence[vote.response.TopicData]
            node_endpoints: Sequence[vote.response.NodeEndpoint]
            flowlog_cluster_id: str
            flowlog_epoch: int
            def __init__(self, *, error_code: int = ..., topics: Sequence[vote.response.TopicData] = ..., node_endpoints: Sequence[vote.response.NodeEndpoint] = ..., flowlog_cluster_id: str = ..., flowlog_epoch: int = ...) -> None: ...
    VoteRequest = vote.request.VoteRequest
    NodeEndpoint = vote.response.NodeEndpoint
    VoteResponse = vote.response.VoteResponse

class voters_record:
    class data:
        class Endpoint:
            name: str
            host: str
            port: int
            def __init__(self, *, name: str = ..., host: str = ..., port: int = ...) -> None: ...
        class KRaftVersionFeature:
            min_supported_version: int
            max_supported_version: int
            def __init__(self, *, min_supported_version: int = ..., max_supported_version: int = ...) -> None: ...
        class Voter:
            voter_id: int
            voter_directory_id: UUID | None
            endpoints: Sequence[voters_record.data.Endpoint]
            k_raft_version_feature: voters_record.data.KRaftVersionFeature
            def __init__(self, *, voter_id: int = ..., voter_directory_id: UUID | None = ..., endpoints: Sequence[voters_record.data.Endpoint] = ..., k_raft_version_feature: voters_record.data.KRaftVersionFeature = ...) -> None: ...
        class VotersRecord:
            version: int
            voters: Sequence[voters_record.data.Voter]
            def __init__(self, *, version: int = ..., voters: Sequence[voters_record.data.Voter] = ...) -> None: ...
    Endpoint = voters_record.data.Endpoint
    KRaftVersionFeature = voters_record.data.KRaftVersionFeature
    Voter = voters_record.data.Voter
    VotersRecord = voters_record.data.VotersRecord

class write_share_group_state:
    class request:
        class StateBatch:
            first_offset: int
            last_offset: int
            delivery_state: int
            delivery_count: int
            def __init__(self, *, first_offset: int = ..., last_offset: int = ..., delivery_state: int = ..., delivery_count: int = ...) -> None: ...
        class PartitionData:
            partition: int
            state_epoch: int
            leader_epoch: int
            start_offset: int
            delivery_complete_count: int
            state_batches: Sequence[write_share_group_state.request.StateBatch]
            def __init__(self, *, partition: int = ..., state_epoch: int = ..., leader_epoch: int = ..., start_offset: int = ..., delivery_complete_count: int = ..., state_batches: Sequence[write_share_group_state.request.StateBatch] = ...) -> None: ...
        class WriteStateData:
            topic_id: UUID | None
            partitions: Sequence[write_share_group_state.request.PartitionData]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[write_share_group_state.request.PartitionData] = ...) -> None: ...
        class WriteShareGroupStateRequest:
            group_id: str
            topics: Sequence[write_share_group_state.request.WriteStateData]
            def __init__(self, *, group_id: str = ..., topics: Sequence[write_share_group_state.request.WriteStateData] = ...) -> None: ...
    class response:
        class PartitionResult:
            partition: int
            error_code: int
            error_message: str | None
            def __init__(self, *, partition: int = ..., error_code: int = ..., error_message: str | None = ...) -> None: ...
        class WriteStateResult:
            topic_id: UUID | None
            partitions: Sequence[write_share_group_state.response.PartitionResult]
            def __init__(self, *, topic_id: UUID | None = ..., partitions: Sequence[write_share_group_state.response.PartitionResult] = ...) -> None: ...
        class WriteShareGroupStateResponse:
            results: Sequence[write_share_group_state.response.WriteStateResult]
            def __init__(self, *, results: Sequence[write_share_group_state.response.WriteStateResult] = ...) -> None: ...
    StateBatch = write_share_group_state.request.StateBatch
    PartitionData = write_share_group_state.request.PartitionData
    WriteStateData = write_share_group_state.request.WriteStateData
    WriteShareGroupStateRequest = write_share_group_state.request.WriteShareGroupStateRequest
    PartitionResult = write_share_group_state.response.PartitionResult
    WriteStateResult = write_share_group_state.response.WriteStateResult
    WriteShareGroupStateResponse = write_share_group_state.response.WriteShareGroupStateResponse

class write_txn_markers:
    class request:
        class WritableTxnMarkerTopic:
            name: str
            partition_indexes: Sequence[int]
            def __init__(self, *, name: str = ..., partition_indexes: Sequence[int] = ...) -> None: ...
        class WritableTxnMarker:
            producer_id: int
            producer_epoch: int
            transaction_result: bool
            topics: Sequence[write_txn_markers.request.WritableTxnMarkerTopic]
            coordinator_epoch: int
            transaction_version: int
            def __init__(self, *, producer_id: int = ..., producer_epoch: int = ..., transaction_result: bool = ..., topics: Sequence[write_txn_markers.request.WritableTxnMarkerTopic] = ..., coordinator_epoch: int = ..., transaction_version: int = ...) -> None: ...
        class WriteTxnMarkersRequest:
            markers: Sequence[write_txn_markers.request.WritableTxnMarker]
            def __init__(self, *, markers: Sequence[write_txn_markers.request.WritableTxnMarker] = ...) -> None: ...
    class response:
        class WritableTxnMarkerPartitionResult:
            partition_index: int
            error_code: int
            def __init__(self, *, partition_index: int = ..., error_code: int = ...) -> None: ...
        class WritableTxnMarkerTopicResult:
            name: str
            partitions: Sequence[write_txn_markers.response.WritableTxnMarkerPartitionResult]
            def __init__(self, *, name: str = ..., partitions: Sequence[write_txn_markers.response.WritableTxnMarkerPartitionResult] = ...) -> None: ...
        class WritableTxnMarkerResult:
            producer_id: int
            topics: Sequence[write_txn_markers.response.WritableTxnMarkerTopicResult]
            def __init__(self, *, producer_id: int = ..., topics: Sequence[write_txn_markers.response.WritableTxnMarkerTopicResult] = ...) -> None: ...
        class WriteTxnMarkersResponse:
            markers: Sequence[write_txn_markers.response.WritableTxnMarkerResult]
            def __init__(self, *, markers: Sequence[write_txn_markers.response.WritableTxnMarkerResult] = ...) -> None: ...
    WritableTxnMarkerTopic = write_txn_markers.request.WritableTxnMarkerTopic
    WritableTxnMarker = write_txn_markers.request.WritableTxnMarker
    WriteTxnMarkersRequest = write_txn_markers.request.WriteTxnMarkersRequest
    WritableTxnMarkerPartitionResult = write_txn_markers.response.WritableTxnMarkerPartitionResult
    WritableTxnMarkerTopicResult = write_txn_markers.response.WritableTxnMarkerTopicResult
    WritableTxnMarkerResult = write_txn_markers.response.WritableTxnMarkerResult
    WriteTxnMarkersResponse = write_txn_markers.response.WriteTxnMarkersResponse

