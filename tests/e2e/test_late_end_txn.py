"""An EndTxn of librdkafka that arrives during the next transaction ends nothing (KAFKA-17754)."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.streams.transports.kafka.sender import TransactionalSender
from tests.e2e.broker_proxy import BrokerProxy
from tests.e2e.running_worker import read_committed
from tests.e2e.sender_traps import flush

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

END_TXN = 26


def test_a_late_commit_does_not_commit_half_of_the_next_transaction(flowlog_broker: Any) -> None:
    topic, held, direct = f"out-{uuid4().hex[:8]}", [], ClientSettings(flowlog_broker.bootstrap)

    def hold_the_first(request: Any, send: Any) -> Any:
        if held:
            return send()
        held.append(request)
        raise EOFError

    with closing(BrokerProxy(direct.bootstrap)) as proxy, closing(WireClient(direct)) as wire:
        proxy.rules[END_TXN] = hold_the_first
        settings = ClientSettings(proxy.bootstrap)
        with closing(TransactionalSender(settings, "app", is_stopping=bool)) as sender:
            sender.send(topic, [(None, b"first", 1, None, None)], 0)
            assert sender.commit([], SimpleNamespace(), bool)
            sender.send(topic, [(None, b"half", 1, None, None)], 0)
            flush(sender)
            late = wire.call(direct.addresses()[0], held[0], (1, 1))
            assert late.error_code == ErrorCode.invalid_producer_epoch
            sender.roll_back()
            sender.send(topic, [(None, b"whole", 1, None, None)], 0)
            assert sender.commit([], SimpleNamespace(), bool)
    values = [record.value() for record in read_committed(direct.bootstrap, topic)]
    assert values == [b"first", b"whole"]
