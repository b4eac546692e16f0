"""Lets an app's own topics take records of any time, whatever the brokers allow by default.

Their timestamps are event times, and a changelog also has records without a time, as 0.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import ANY_TIME, NO_TIME_LIMIT, Topology

from .creating import on_new_topic

log: Final = logging.getLogger("flowlog.streams.topics")

_LIMITS: Final = (*ANY_TIME, "message.timestamp.difference.max.ms")
"""Only Kafka 3 has the last one. There it also stands in for the others, so all are set together."""


def lift_time_limits(admin: Admin, topology: Topology) -> None:
    """For topics that an earlier release or somebody else has created. A refusal is logged."""
    declared = {one.name for one in topology.external_topics if one.config.keys() & set(_LIMITS)}
    for name in sorted(topology.topics_of_any_time() - declared):
        settings = admin.topic_settings(name)
        lifted = {one: NO_TIME_LIMIT for one in _LIMITS if one in settings}
        try:
            if any(settings[one] != NO_TIME_LIMIT for one in lifted):
                on_new_topic(admin, partial(admin.alter_topic, name, lifted))
        except ClientError as error:
            log.warning(
                "%s refuses records whose times are far from now, and that is not changed: %s."
                " An administrator can change it: flowlog topics alter %s %s%s",
                *(name, error, name),
                " ".join(f"-s {one}={NO_TIME_LIMIT}" for one in lifted),
                admin.settings.option,
            )
