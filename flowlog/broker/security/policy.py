"""`LoginPolicy`: what one listener demands of a connection before it serves requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import anyio

from flowlog.base.clock import Clock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import PREFIX, ListenerConfig
from flowlog.errors import ConfigError
from flowlog.security.sasl import OAUTHBEARER, PLAIN
from flowlog.security.scram import SCRAMS
from flowlog.security.tls import CHECK_S, Tls

from .credentials import own_mechanism, tls_settings
from .jaas import jaas_key, jaas_options
from .mechanisms import Exchange, PlainExchange, ScramExchange, ScramUsers, StoredUsers
from .principal_rules import PrincipalRules
from .scram_users import credential_of_password
from .tls_transport import RECEIVE_BYTES

if TYPE_CHECKING:
    from .bearer_tokens import SigningKeys


class LoginPolicy:
    """The TLS and SASL that one listener demands of its connections.

    It is built at start, so that a wrong setting stops the broker before it opens its data.
    """

    def __init__(
        self, config: BrokerConfig, listener: ListenerConfig, users: StoredUsers, clock: Clock
    ) -> None:
        """Raises ConfigError."""
        self.settings = settings = listener.security
        self.tls = self._load_tls() if settings.has_tls else None
        self.rules = PrincipalRules(settings.text("ssl.principal.mapping.rules"))
        self.request_bytes_max = settings.integer("sasl.server.max.receive.size")
        self.read_buffer = memoryview(bytearray(RECEIVE_BYTES))
        """For the encrypted bytes of all its connections."""
        self.users = users
        self._clock = clock
        self._signing_keys: SigningKeys | None = None
        self._admits_nodes = listener.is_for_brokers or listener.is_for_controllers
        self._own_mechanism = own_mechanism(config, settings)
        self.exchanges = {name: self._exchanges(name) for name in settings.mechanisms}
        """By mechanism, a function that begins a login. Empty without SASL."""
        if settings.has_sasl and not self.exchanges:
            raise ConfigError(f"sasl.enabled.mechanisms is empty for the listener {settings.name}")
        is_for_nodes = listener.is_for_brokers or not listener.is_for_clients
        if is_for_nodes and settings.has_sasl and self._own_mechanism not in self.exchanges:
            raise ConfigError(
                f"nodes log in with {self._own_mechanism}, which {settings.name} does not offer",
                hint="add it to sasl.enabled.mechanisms",
            )
        self.reauth_ms = {
            name: settings.for_mechanism(name).integer("connections.max.reauth.ms")
            for name in self.exchanges
        }

    async def run(self) -> None:
        """Reload certificates and signing keys, also while nobody connects."""
        while True:
            if self._signing_keys is not None:
                await self._signing_keys.refresh_if_due()
            if self.tls is not None:
                self.tls.current()
            await anyio.sleep(CHECK_S)

    def _load_tls(self) -> Tls:
        settings = tls_settings(self.settings)
        name = self.settings.name
        for key, is_missing in (
            ("ssl.keystore.location", not settings.key_store),
            (
                "ssl.truststore.location",
                settings.client_auth != "none" and not settings.trust_store,
            ),
        ):
            if is_missing:
                raise ConfigError(
                    f"the listener {name} uses {self.settings.protocol}, and needs {key}",
                    hint=f"set that, or {PREFIX}{name.lower()}.{key}, to a PEM or PKCS12 file",
                )
        return Tls(settings, is_server=True)

    def _exchanges(self, mechanism: str) -> Callable[[], Exchange]:
        options = jaas_options(self.settings, mechanism)
        if mechanism == OAUTHBEARER:
            from .bearer_tokens import BearerExchange, TokenCheck

            tokens = TokenCheck(self.settings.for_mechanism(mechanism), self._clock)
            self._signing_keys = tokens.keys
            return partial(BearerExchange, tokens)
        if mechanism == PLAIN:
            passwords = {key[5:]: text for key, text in options.items() if key.startswith("user_")}
            if not passwords:
                raise ConfigError(
                    f"the listener {self.settings.name} offers PLAIN, but has no user for it",
                    hint=f'add user_NAME="password" to {jaas_key(self.settings, mechanism)}',
                )
            return partial(PlainExchange, passwords)
        scram = SCRAMS[mechanism]
        own = None
        user = options.get("username")
        password = options.get("password")
        if user and password and self._admits_nodes and mechanism == self._own_mechanism:
            own = credential_of_password(user, scram, password)
        return partial(ScramExchange, ScramUsers(scram, self.users, own))
