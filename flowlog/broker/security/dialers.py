"""Sets up TLS and the login for this node's connections to other nodes.

Without security, the code for it is not imported.
"""

from __future__ import annotations

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import PLAINTEXT, ListenerSettings
from flowlog.broker.peers import Dialer


def dialer_for(config: BrokerConfig, listener: ListenerSettings) -> Dialer:
    """The `Dialer` for other nodes' listeners of this name. Raises ConfigError."""
    if listener.protocol == PLAINTEXT:
        return Dialer()
    from .credentials import secure_dialer

    return secure_dialer(config, listener)
