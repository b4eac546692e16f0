"""The broker settings of Apache Kafka that flowlog does not act on.

An ignored one only tunes what flowlog does in another way. A refused one asks for a protection or a
feature that flowlog lacks: starting without it would mislead.
"""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Final

from .broker_keys import BROKER_KEYS
from .keys import ConfigKey, ConfigType, table

_IGNORED_BECAUSE: Final = {
    "flowlog's tiered storage has no such setting": """
        follower.fetch.last.tiered.offset.enable remote.fetch.max.wait.ms
        remote.log.index.file.cache.total.size.bytes
        remote.log.index.file.cache.ttl.ms
        remote.log.manager.copy.quota.window.num
        remote.log.manager.copy.quota.window.size.seconds
        remote.log.manager.expiration.thread.pool.size remote.log.manager.fetch.max.bytes.per.second
        remote.log.manager.fetch.quota.window.num remote.log.manager.fetch.quota.window.size.seconds
        remote.log.manager.follower.thread.pool.size
        remote.log.manager.task.retry.backoff.max.ms remote.log.manager.task.retry.backoff.ms
        remote.log.manager.task.retry.jitter remote.log.manager.thread.pool.size
        remote.log.metadata.custom.metadata.max.bytes remote.log.metadata.manager.class.name
        remote.log.metadata.manager.class.path remote.log.metadata.manager.impl.prefix
        remote.log.metadata.manager.listener.name remote.log.reader.max.pending.tasks
        remote.log.storage.manager.class.name
        remote.log.storage.manager.class.path remote.log.storage.manager.impl.prefix
    """,
    "flowlog has no streams groups": """
        group.streams.assignment.interval.ms group.streams.heartbeat.interval.ms
        group.streams.initial.rebalance.delay.ms group.streams.max.assignment.interval.ms
        group.streams.max.heartbeat.interval.ms group.streams.max.session.timeout.ms
        group.streams.max.size group.streams.max.standby.replicas
        group.streams.min.assignment.interval.ms group.streams.min.heartbeat.interval.ms
        group.streams.min.session.timeout.ms group.streams.num.standby.replicas
        group.streams.session.timeout.ms
    """,
    "flowlog has no pool of threads to size": """
        background.threads group.coordinator.background.threads group.coordinator.threads
        log.cleaner.threads num.io.threads num.network.threads num.recovery.threads.per.data.dir
        num.replica.alter.log.dirs.threads num.replica.fetchers share.coordinator.threads
    """,
    "the operating system sizes socket buffers": """
        replica.socket.receive.buffer.bytes socket.receive.buffer.bytes socket.send.buffer.bytes
    """,
    "flowlog has no JMX or metrics reporters": """
        controller.performance.always.log.threshold.ms controller.performance.sample.period.ms
        kafka.metrics.polling.interval.secs kafka.metrics.reporters metric.reporters
        metrics.num.samples metrics.recording.level metrics.sample.window.ms telemetry.max.bytes
    """,
    "OpenSSL takes the place of Java's TLS": """
        ssl.keymanager.algorithm ssl.protocol ssl.secure.random.implementation
        ssl.trustmanager.algorithm
    """,
    "flowlog times its own requests to the OAuth provider": """
        sasl.login.connect.timeout.ms sasl.login.read.timeout.ms sasl.login.refresh.buffer.seconds
        sasl.login.refresh.min.period.seconds sasl.login.refresh.window.factor
        sasl.login.refresh.window.jitter sasl.login.retry.backoff.max.ms sasl.login.retry.backoff.ms
        sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms
        sasl.oauthbearer.jwks.endpoint.retry.backoff.ms
    """,
    "ACLs grant rights, scopes do not": """
        sasl.oauthbearer.scope.claim.name
    """,
    "flowlog does not measure replication in windows": """
        alter.log.dirs.replication.quota.window.num
        alter.log.dirs.replication.quota.window.size.seconds
        replication.quota.window.num replication.quota.window.size.seconds
    """,
    "flowlog limits the rate of new connections only by address, with a quota": """
        max.connection.creation.rate
    """,
    "the metadata log is in log.dirs": """
        metadata.log.dir
    """,
    "metadata.log.max.record.bytes.between.snapshots alone bounds the metadata log": """
        internal.metadata.delete.delay.millis internal.metadata.log.segment.bytes
        internal.metadata.max.batch.size.in.bytes metadata.log.max.snapshot.interval.ms
        metadata.log.segment.bytes metadata.log.segment.ms metadata.max.idle.interval.ms
        metadata.max.retention.bytes metadata.max.retention.ms
    """,
    "flowlog writes its internal topics uncompressed": """
        offsets.topic.compression.codec share.coordinator.state.topic.compression.codec
    """,
    "flowlog sizes its own buffers and queues": """
        controller.quorum.fetch.max.bytes controller.quorum.fetch.snapshot.max.bytes
        delete.records.purgatory.purge.interval.requests fetch.purgatory.purge.interval.requests
        group.coordinator.cached.buffer.max.bytes log.cleaner.io.buffer.load.factor
        log.cleaner.io.buffer.size max.request.partition.size.limit offsets.load.buffer.size
        producer.purgatory.purge.interval.requests queued.max.requests replica.fetch.min.bytes
        share.coordinator.cached.buffer.max.bytes share.coordinator.load.buffer.size
        share.fetch.purgatory.purge.interval.requests transaction.state.log.load.buffer.size
    """,
    "flowlog sets this interval or timeout itself": """
        add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms
        broker.heartbeat.interval.ms controller.quorum.append.linger.ms
        controller.quorum.election.backoff.max.ms controller.quorum.election.timeout.ms
        controller.quorum.fetch.timeout.ms controller.quorum.request.timeout.ms
        controller.quorum.retry.backoff.ms controller.socket.timeout.ms
        group.consumer.assignment.interval.ms group.consumer.max.assignment.interval.ms
        group.consumer.min.assignment.interval.ms group.consumer.regex.refresh.interval.ms
        group.coordinator.append.linger.ms group.share.assignment.interval.ms
        group.share.initialize.retry.interval.ms group.share.max.assignment.interval.ms
        group.share.min.assignment.interval.ms initial.broker.registration.timeout.ms
        log.dir.failure.timeout.ms log.flush.start.offset.checkpoint.interval.ms
        log.initial.task.delay.ms offsets.commit.timeout.ms producer.id.expiration.check.interval.ms
        replica.fetch.backoff.ms replica.fetch.wait.max.ms
        replica.high.watermark.checkpoint.interval.ms replica.socket.timeout.ms request.timeout.ms
        server.max.startup.time.ms share.coordinator.append.linger.ms
        share.coordinator.write.timeout.ms socket.connection.setup.timeout.max.ms
        socket.connection.setup.timeout.ms
        transaction.abort.timed.out.transaction.cleanup.interval.ms
        unclean.leader.election.interval.ms
    """,
    "flowlog has no such switch": """
        controlled.shutdown.enable controller.quorum.auto.join.enable early.start.listeners
        group.coordinator.rebalance.protocols group.share.persister.class.name
        unstable.api.versions.enable unstable.feature.versions.enable
    """,
    "Kafka 4 does not have it either": """
        inter.broker.protocol.version log.message.format.version log.message.downconversion.enable
        broker.id.generation.enable reserved.broker.max.id leader.imbalance.per.broker.percentage
    """,
}

IGNORED_KEYS: Final[Mapping[str, ConfigKey]] = table(
    ConfigKey(name, ConfigType.STRING, None, f"No effect: {reason}.")
    for reason, names in _IGNORED_BECAUSE.items()
    for name in names.split()
)


def _refused(reason: str, *names: str, unless: str = "") -> list[ConfigKey]:
    doc = f"Not supported: {reason}."
    return [ConfigKey(name, ConfigType.STRING, unless, doc, is_fixed=True) for name in names]


REFUSED_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [
        *_refused(
            "flowlog offers only ciphers with forward secrecy and authenticated encryption",
            "ssl.cipher.suites",
        ),
        *_refused("flowlog has no Kerberos", "sasl.kerberos.*"),
        *_refused("flowlog has no delegation tokens", "delegation.token.*"),
        *_refused("flowlog's TLS and logins have no such setting", "ssl.*", "sasl.*"),
        *_refused(
            "a listener has its own TLS and SASL settings and max.connections only, given at start",
            "listener.name.*",
        ),
        *_refused(
            "flowlog cannot run Java plugins",
            "alter.config.policy.class.name",
            "create.topic.policy.class.name",
            "client.quota.callback.class",
            "config.providers*",
            "principal.builder.class",
            "security.providers",
        ),
        *_refused("every data folder takes new partitions", "cordoned.log.dirs"),
        *_refused(
            "flowlog has no two-phase commit", "transaction.two.phase.commit.enable", unless="false"
        ),
        *_refused(
            "brokers form a cluster with --voters or --join, without ZooKeeper", "zookeeper.*"
        ),
    ]
)
"""A `*` in a name stands for any text that makes no known name. The default, which asks for nothing, is accepted."""


def find_refused(name: str) -> ConfigKey | None:
    if name in BROKER_KEYS or name in IGNORED_KEYS:
        return None
    return next((key for key in REFUSED_KEYS.values() if fnmatchcase(name, key.name)), None)
