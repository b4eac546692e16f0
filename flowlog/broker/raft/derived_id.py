"""The cluster id that is derived from a list of voters. Every id that is drawn ends with its last bytes.

**Recorded fact:** a cluster that 02b56778 or an earlier release has begun has this whole id, and keeps it,
because clients and backups know it. So such a cluster may share its id with another one. Those releases
stored it only in `meta.properties`; each start now stores it beside the metadata log too.
"""

from __future__ import annotations

from uuid import NAMESPACE_URL, uuid5

from flowlog.broker.storage.files.text_formats import encode_topic_id


def id_of_voters(voters: str) -> str:
    """The id for a list as in `controller.quorum.voters`, in any order."""
    text = ",".join(sorted(voter.strip() for voter in voters.split(",")))
    return encode_topic_id(uuid5(NAMESPACE_URL, f"flowlog://{text}"))
