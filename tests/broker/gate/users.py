"""Brokers with an authorizer, and clients that are given a principal without a login."""

from __future__ import annotations

import struct
from contextlib import AsyncExitStack

from anyio.abc import SocketAttribute

from flowlog.acls import Acl, Pattern, Permission
from flowlog.broker.apis import load_apis
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.server import BrokerServer
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import codec
from flowlog.wire.messages import fields_of_all_versions, message_class, message_classes
from tests.broker.raw_client import RawClient

APIS = {api.name: api for api in load_apis(for_nodes=True).values()}
GUARDED = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}
BATCH = build_batch([Record(None, b"value", (), 1)])


def allow(user, operation, resource, name, *, host="*"):
    """A name that ends in a dash is a prefix."""
    pattern = Pattern.PREFIXED if name.endswith("-") else Pattern.LITERAL
    return Acl(resource, name, pattern, f"User:{user}", host, operation, Permission.ALLOW)


def deny(*args, **kwargs):
    return allow(*args, **kwargs)._replace(permission_type=Permission.DENY)


def request_of(api, fields, name=None):
    """A request from nested dicts."""
    name = name or message_class(api, "request").__name__
    schemas = fields_of_all_versions(api, "request")[name]

    def built(field, value):
        inner = schemas[field].struct
        if inner is None or value is None:
            return value
        if isinstance(value, dict):
            return request_of(api, value, inner.name)
        return [request_of(api, row, inner.name) for row in value]

    values = {field: built(field, value) for field, value in fields.items()}
    return message_classes(api, "request")[name](**values)


class User(RawClient):
    """Calls APIs by name."""

    async def ask(self, api, version=None, /, **fields):
        version = APIS[api].max_version if version is None else version
        return await self.call(APIS[api].key, version, request_of(api, fields))

    async def log_in(self, name):
        """With SASL PLAIN; the password is the name."""
        await self.ask("sasl_handshake", mechanism="PLAIN")
        response = await self.ask("sasl_authenticate", auth_bytes=f"\0{name}\0{name}".encode())
        assert not response.error_code, response

    async def create_topics(self, *names):
        topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]
        response = await self.ask("create_topics", topics=topics, timeout_ms=30_000)
        assert not any(row.error_code for row in response.topics), response
        return {row.name: row.topic_id for row in response.topics}

    async def grant(self, *acls):
        rows = [acl._asdict() for acl in acls]
        for row in rows:
            row["resource_pattern_type"] = row.pop("pattern_type")
        response = await self.ask("create_acls", creations=rows)
        return [row.error_code for row in response.results]

    async def revoke(self, user):
        wanted = {**EVERY_ACL, "principal_filter": f"User:{user}"}
        [result] = (await self.ask("delete_acls", filters=[wanted])).filter_results
        return result

    async def produce(self, topic, *, acks=-1):
        data = [{"name": topic, "partition_data": [{"index": 0, "records": BATCH}]}]
        response = await self.ask("produce", 9, acks=acks, timeout_ms=30_000, topic_data=data)
        return response.responses[0].partition_responses[0].error_code

    async def forwarded(self, api, version, /, *, principal, host, **fields):
        """Send a request in an Envelope."""
        key, request = APIS[api].key, request_of(api, fields)
        data = struct.pack(">hhihb", key, version, 0, -1, 0)
        data += codec.write_request(key, version, request)
        return await self.ask(
            "envelope", request_data=data, request_principal=principal, client_host_address=host
        )


EVERY_ACL = {
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "principal_filter": None,
    "host_filter": None,
    "operation": 1,
    "permission_type": 1,
}


class Guarded(AsyncExitStack):
    """Starts brokers and connects users; all are closed at the end."""

    async def start(self, folder, **properties):
        settings = {"log.dirs": str(folder), "listeners": "127.0.0.1:0", **GUARDED, **properties}
        return await self.enter_async_context(BrokerServer(BrokerConfig.from_properties(settings)))

    async def connect(self, server, name="ANONYMOUS"):
        user = await self.enter_async_context(await User.connect(server.bootstrap))
        await user.ask("api_versions", 0)
        port = user.stream.extra(SocketAttribute.local_port)
        [client] = (one.client for one in server._connections if one.client.port == port)
        client.principal = f"User:{name}"
        return user
