"""docs/compatibility.md, made of the registry and of the accepted differences.

python -m tests.conformance.page > docs/compatibility.md
"""

from __future__ import annotations

from typing import Final

from flowlog.broker.apis import table, title
from tests.conformance.accepted import ACCEPTED, Accepted

HEAD: Final = """# flowlog beside Apache Kafka

This page is made by `scripts/protocol-table`. Every handler's module says what its versions mean.

## APIs

"""

DIFFERENCES: Final = """
## Differences

`python -m tests.conformance.compare` sends the same requests, right and wrong ones, in every
version that both serve, to flowlog and to an Apache Kafka 4.3, and holds the answers side by side,
field by field. All are equal but for what is listed here. Not looked at: addresses, ids, times and
sizes, which are each broker's own, and the wording of messages.

"""


OTHERS: Final = """
## What answers alike and does less

- Quotas are kept and shown; nobody is slowed down by them yet.
- Subscriptions to clients' metrics are kept and shown; clients are not asked for metrics.
- Levels of loggers are those of Python's loggers, named by module.
"""

BESIDES: Final = """
## What flowlog has besides

Groups of the new protocol (KIP-848) may ask for the assignor `flowlog`, with any client:
`group.protocol=consumer` and `group.remote.assignor=flowlog`. Partition p of topics that belong together
goes to the same member, each member gets as much as any other, and a change moves only what it has to.
Topics belong together that have the same number of partitions, unless the group's setting
`consumer.topics.together` says it otherwise: `orders,customers;clicks` are two sets, the first of two
topics. It counts from the next change of members on.

```console
$ kafka-configs.sh --bootstrap-server 127.0.0.1:9092 --alter --entity-type groups --entity-name shop --add-config 'consumer.topics.together=[orders,customers;clicks]'
```

Such a group may have a session timeout from 1 second on; Kafka's bound is 45 seconds
(`group.consumer.min.session.timeout.ms`).
"""


def page() -> str:
    """The page, as Markdown."""
    return HEAD + table() + DIFFERENCES + "".join(_differences()) + OTHERS + BESIDES


def _differences() -> list[str]:
    by_reason: dict[str, list[Accepted]] = {}
    for row in ACCEPTED:
        by_reason.setdefault(row.reason, []).append(row)
    return [
        f"- {', '.join(dict.fromkeys(title(row.api_key) for row in rows))}: {reason}\n"
        for reason, rows in by_reason.items()
    ]


if __name__ == "__main__":
    print(page(), end="")
