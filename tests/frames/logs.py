"""Writes topics for the tests of frames and SQL, and opens them."""

import json
from contextlib import ExitStack, contextmanager

from confluent_kafka import Producer

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.frames.records import TopicOptions
from flowlog.frames.source import Watch
from flowlog.frames.topics import open_topics
from flowlog.registry.display import open_decoder
from flowlog.streams.control.logs.type_log import publish_types
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

START_MS = 1_700_000_000_000


def cluster_of(broker, **properties):
    return Cluster(ClientSettings(broker.bootstrap, properties, timeout_s=60))


def producer_of(broker, **settings):
    return Producer({"bootstrap.servers": broker.bootstrap, **settings})


def send(producer, topic, records):
    """`records` are arguments of `produce`. Returns them with their offsets, once they are written."""
    sent = [dict(one) for one in records]
    for one in sent:
        value = one["value"]
        data = value if value is None or isinstance(value, bytes) else json.dumps(value)
        producer.produce(
            topic,
            **{**one, "value": data},
            on_delivery=lambda error, message, one=one: one.update(
                offset=error or message.offset()
            ),
        )
    assert producer.flush(60) == 0
    assert all(isinstance(one["offset"], int) for one in sent)
    return sent


def write(broker, topic, values, *, partitions=1, first=0):
    """Value n has the key kn, is n seconds after `START_MS`, and goes to the partitions in turn."""
    records = [
        {
            "key": f"k{n}",
            "value": one,
            "partition": n % partitions,
            "timestamp": START_MS + 1000 * n,
        }
        for n, one in enumerate(values, first)
    ]
    return send(producer_of(broker), topic, records)


@contextmanager
def opened(cluster, topic, *, registry=None, **options):
    """Yields the source and its watch."""
    with ExitStack() as stack:
        schemas, watch = open_decoder(cluster, stack, registry), Watch()
        yield open_topics(cluster, {topic: TopicOptions(**options)}, schemas, watch)[topic], watch


def declare(cluster, topic=None, *, app="shop", **types):
    """Publish an app with only this topic, as its worker would. Returns the topic."""
    declaring = fl.App(app)
    declared = topic and declaring.topic(topic, **types)
    topics = (declared,) if topic else ()
    publish_types(admin_of(cluster), Topology(app, declaring.on_error, (), (), topics))
    return declared
