"""kafka-python and aiokafka with a SCRAM login: the calls of `DriverClient` that ACL tests need."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing, contextmanager

import aiokafka
import aiokafka.admin
import aiokafka.errors
import kafka
from aiokafka.protocol import admin as requests
from kafka import admin as types

from flowlog.acls import ANY, Acl
from tests.e2e.clients.model import ClientError


class SecuredPython:
    """Makes a client of its library for each call."""

    def log_in(self, login):
        self._settings = {
            "bootstrap_servers": login.bootstrap,
            "security_protocol": "SASL_SSL",
            "ssl_context": ssl.create_default_context(cafile=login.ca),
            "sasl_mechanism": login.mechanism,
            "sasl_plain_username": login.user,
            "sasl_plain_password": login.password,
        }

    def close(self):
        pass


@contextmanager
def _as_client_errors():
    try:
        yield
    except (kafka.errors.BrokerResponseError, aiokafka.errors.BrokerResponseError) as error:
        raise ClientError(str(error), code=error.errno) from error


class SecuredKafkaPython(SecuredPython):
    @contextmanager
    def _open(self, kind):
        with _as_client_errors(), closing(kind(**self._settings)) as client:
            yield client

    def produce(self, topic, records):
        with self._open(kafka.KafkaProducer) as producer:
            for record in records:
                producer.send(topic, record.value).get(30)

    def committed(self, group, topic):
        with (
            _as_client_errors(),
            closing(kafka.KafkaConsumer(group_id=group, **self._settings)) as consumer,
        ):
            offset = consumer.committed(kafka.TopicPartition(topic, 0))
        return {} if offset is None else {0: offset}

    def create_acl(self, acl):
        resource, name, pattern, principal, host, operation, permission = acl
        entry = types.ACL(
            principal,
            host,
            types.ACLOperation(operation),
            types.ACLPermissionType(permission),
            types.ResourcePattern(
                types.ResourceType(resource), name, types.ACLResourcePatternType(pattern)
            ),
        )
        with self._open(kafka.KafkaAdminClient) as admin:
            for error in admin.create_acls([entry])["failed"]:
                raise error

    def describe_acls(self, principal):
        with self._open(kafka.KafkaAdminClient) as admin:
            return self._rows(admin.describe_acls(self._filter(principal))[0])

    def delete_acls(self, principal):
        with self._open(kafka.KafkaAdminClient) as admin:
            [(_, deleted, error)] = admin.delete_acls([self._filter(principal)])
            if error.errno:
                raise error
            return self._rows(deleted)

    @staticmethod
    def _filter(principal):
        everything = types.ResourcePatternFilter(
            types.ResourceType.ANY, None, types.ACLResourcePatternType.ANY
        )
        return types.ACLFilter(
            principal, None, types.ACLOperation.ANY, types.ACLPermissionType.ANY, everything
        )

    @staticmethod
    def _rows(entries):
        return {
            Acl(
                one.resource_pattern.resource_type,
                one.resource_pattern.resource_name,
                one.resource_pattern.pattern_type,
                one.principal,
                one.host,
                one.operation,
                one.permission_type,
            )
            for one in entries
        }


class SecuredAioKafka(SecuredPython):
    """Its admin client has no calls for ACLs, but it sends the library's requests for them."""

    def _run(self, kind, call, **more):
        async def run():
            client = kind(**self._settings, **more)
            try:
                await client.start()
                return await call(client)
            finally:
                await (client.stop() if hasattr(client, "stop") else client.close())

        with _as_client_errors():
            return asyncio.run(run())

    def _send(self, request):
        return self._run(
            aiokafka.admin.AIOKafkaAdminClient, lambda admin: admin._send_request(request)
        )

    def produce(self, topic, records):
        async def send(producer):
            for record in records:
                await producer.send_and_wait(topic, record.value)

        self._run(aiokafka.AIOKafkaProducer, send)

    def committed(self, group, topic):
        partition = aiokafka.TopicPartition(topic, 0)
        offset = self._run(
            aiokafka.AIOKafkaConsumer, lambda one: one.committed(partition), group_id=group
        )
        return {} if offset is None else {0: offset}

    def create_acl(self, acl):
        [(code, message)] = self._send(requests.CreateAclsRequest(*acl)).creation_responses
        _check(code, message)

    def describe_acls(self, principal):
        found = self._send(requests.DescribeAclsRequest(ANY, None, ANY, principal, None, ANY, ANY))
        _check(found.error_code, found.error_message)
        return {
            Acl(*resource, *entry) for *resource, entries in found.resources for entry in entries
        }

    def delete_acls(self, principal):
        found = self._send(requests.DeleteAclsRequest(ANY, None, ANY, principal, None, ANY, ANY))
        [(code, message, deleted)] = found.filter_responses
        _check(code, message)
        return {Acl(*row[2:]) for row in deleted}


def _check(code, message):
    if code:
        raise ClientError(message, code=code)
