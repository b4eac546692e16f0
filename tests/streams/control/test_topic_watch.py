"""Watching an app's topics."""

from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.streams.control import topics


def test_a_broker_that_does_not_know_a_new_topic_yet_is_asked_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    responses = [ClientError("no topic", code=TOPIC_NOT_FOUND), {"lines": "id"}]
    monkeypatch.setattr(topics, "topic_ids", Mock(side_effect=responses))
    assert topics.TopicWatch(Mock(), fl.App("app").topology(), {}).ids == {"lines": "id"}
