"""flowlog's client for any Kafka cluster: settings, administration, producing and consuming.

The functions block, take a `Cluster` first, return plain dataclasses and raise `ClientError`.
`direct` speaks the protocol, and `fallback` uses librdkafka where that cannot.
`admin` manages brokers, `access` checks people's logins and rights, `reading` has special ways to
read, and `lag` measures how far groups are behind.
"""

from __future__ import annotations

import flowlog.wire  # noqa: F401  # first: it keeps kio from loading what takes long
