"""The table of APIs in docs/compatibility.md."""

from typing import Final

from flowlog.broker.apis import load_apis
from flowlog.wire.schema import api_name, api_numbers, latest_version

HEADER: Final = """| key | API | versions | newest in Kafka 4.4 |
|---|---|---|---|
"""

_TOKENS = "no: delegation tokens are not implemented"
_NODES = "only between nodes"
_VOTERS = "only in a cluster"
_METRICS = "no: as Kafka without a receiver of clients' metrics"
_STREAMS = "no: groups of Kafka Streams' own protocol"

NOT_SERVED: Final = {
    **dict.fromkeys((38, 39, 40, 41), _TOKENS),
    **dict.fromkeys((52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82), _NODES),
    **dict.fromkeys((80, 81), _VOTERS),
    **dict.fromkeys((71, 72), _METRICS),
    **dict.fromkeys((88, 89, 93), _STREAMS),
    94: "no: it is new in Kafka 4.4",
}


def table() -> str:
    """Every API of Kafka 4.4 by its key, as a Markdown table."""
    served = load_apis()
    rows = []
    for key in api_numbers():
        api = served.get(key)
        if api is None:
            versions = NOT_SERVED.get(key, "not yet")
        else:
            versions = f"{api.min_served_version}-{api.max_version}"
            if api.min_served_version != api.min_version:
                versions += f" (advertised from {api.min_version})"
        rows.append(f"| {key} | {title(key)} | {versions} | {latest_version(key)} |\n")
    return HEADER + "".join(rows)


def title(key: int) -> str:
    """An API's name as Kafka writes it."""
    return "".join(word.capitalize() for word in api_name(key).split("_"))
