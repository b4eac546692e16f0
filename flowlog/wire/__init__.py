"""Kafka's wire protocol: bytes to messages and back; no sockets, no decisions.

`messages` names the message classes, `codec` reads and writes them, `framing` wraps them, `produce`, `small_produce`, `fetch` and `follower_fetch` are the hand-written codecs of the hot path.
"""

from __future__ import annotations

import sys


def _import_kio_alone() -> None:
    """Keep kio from importing hypothesis, for which it has strategies.

    Where hypothesis is installed and not loaded yet, loading it takes longer than a whole start.
    """
    if "hypothesis" in sys.modules:
        return
    sys.modules["hypothesis"] = None  # type: ignore[assignment]  # an import of it fails
    try:
        import kio.static._phantom  # noqa: F401
    except ImportError:  # kio moved the module; this only slows the start
        pass
    finally:
        del sys.modules["hypothesis"]


_import_kio_alone()
