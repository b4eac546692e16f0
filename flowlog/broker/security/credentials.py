"""Reads this node's own certificate and login from a listener's settings."""

from __future__ import annotations

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import CLIENT_AUTH, PREFIX, ListenerSettings, words
from flowlog.broker.config.security_keys import KERBEROS, MECHANISMS
from flowlog.broker.peers import Dialer
from flowlog.errors import ConfigError
from flowlog.security.oauth import ClientTokens, Resource
from flowlog.security.sasl import OAUTHBEARER, SaslLogin
from flowlog.security.stores import Store
from flowlog.security.tls import Tls, TlsSettings

from .jaas import jaas_key, jaas_options


def tls_settings(listener: ListenerSettings) -> TlsSettings:
    """The TLS settings of a listener, and of this node's connections to listeners of that name.

    Raises ConfigError.
    """
    text = listener.text
    for file, pem in (
        ("ssl.keystore.location", "ssl.keystore.key"),
        ("ssl.truststore.location", "ssl.truststore.certificates"),
    ):
        if text(file) and text(pem):
            raise ConfigError(
                f"the listener {listener.name} has both {file} and {pem}",
                hint=f"keep one; if listeners differ, give each its own under {PREFIX}NAME.",
            )
    return TlsSettings(
        key_store=Store(
            text("ssl.keystore.location"),
            text=text("ssl.keystore.key") + text("ssl.keystore.certificate.chain"),
            password=text("ssl.keystore.password") or text("ssl.key.password"),
        ),
        trust_store=Store(
            text("ssl.truststore.location"),
            text=text("ssl.truststore.certificates"),
            password=text("ssl.truststore.password"),
        ),
        versions=words(text("ssl.enabled.protocols")),
        client_auth=text(CLIENT_AUTH),
        checks_host_name=bool(text("ssl.endpoint.identification.algorithm")),
    )


def provider_resource(listener: ListenerSettings, key: str) -> Resource:
    """A URL of the OAuth provider. As in Kafka, the JAAS line may name a trust store for it."""
    options = jaas_options(listener, OAUTHBEARER)
    trusted = Store(
        options.get("ssl.truststore.location", ""),
        text=options.get("ssl.truststore.certificates", ""),
        password=options.get("ssl.truststore.password", ""),
    )
    return Resource(listener.text(f"sasl.oauthbearer.{key}"), trusted)


def own_mechanism(config: BrokerConfig, listener: ListenerSettings) -> str:
    """The mechanism with which this node logs in to such a listener. Raises ConfigError."""
    kind = "controller" if listener.name in config.controller_names else "inter.broker"
    given = listener.text(f"sasl.mechanism.{kind}.protocol")
    if listener.has_sasl and KERBEROS in (given, *listener.mechanisms):
        raise ConfigError(
            f"the listener {listener.name} uses {KERBEROS}, but flowlog has no Kerberos",
            hint=f"use some of {', '.join(MECHANISMS)}",
        )
    return given or next(iter(listener.mechanisms), "")


def secure_dialer(config: BrokerConfig, listener: ListenerSettings) -> Dialer:
    """Raises ConfigError."""
    return Dialer(
        Tls(tls_settings(listener), is_server=False) if listener.has_tls else None,
        _login(listener, own_mechanism(config, listener)) if listener.has_sasl else None,
    )


def _login(listener: ListenerSettings, mechanism: str) -> SaslLogin:
    options = jaas_options(listener, mechanism)
    if mechanism == OAUTHBEARER:
        settings = listener.for_mechanism(mechanism)
        if not settings.text("sasl.oauthbearer.token.endpoint.url"):
            raise ConfigError("OAUTHBEARER between nodes needs sasl.oauthbearer.token.endpoint.url")
        tokens = ClientTokens(
            provider_resource(settings, "token.endpoint.url"),
            client_id=options.get("clientId", ""),
            secret=options.get("clientSecret", ""),
            scope=options.get("scope", ""),
        )
        return SaslLogin(mechanism, get_token=lambda: (tokens.get(), {}))
    if not (options.get("username") and options.get("password")):
        raise ConfigError(
            f"this node has no user to log in to other nodes' listener {listener.name}",
            hint=f'give username="..." and password="..." in {jaas_key(listener, mechanism)}',
        )
    return SaslLogin(mechanism, options["username"], options["password"])
