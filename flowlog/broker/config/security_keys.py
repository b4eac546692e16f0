"""The settings of TLS and logins. A listener can have its own: `listener.name.NAME.KEY`."""

from __future__ import annotations

from typing import Final

from .keys import ConfigKey, ConfigType

MECHANISMS: Final = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER")
KERBEROS: Final = "GSSAPI"
"""Kafka's default, so it may be named; a listener that would use it is refused."""
PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
"""In the order of Kafka's numbers for them."""
INITIAL_USERS: Final = "sasl.scram.initial.users.file"
_OAUTH_CLASS: Final = r"(org\.apache\.kafka\.common\.security\.oauthbearer\.(secured\.)?{})?"


def _text(name: str, doc: str, default: str | None = None) -> ConfigKey:
    return ConfigKey(name, ConfigType.STRING, default, doc)


def _secret(name: str, doc: str) -> ConfigKey:
    return ConfigKey(name, ConfigType.PASSWORD, None, doc)


TLS_KEYS: Final = (
    _text(
        "ssl.keystore.location",
        "A PEM or PKCS12 file with this node's key and certificate chain. Reloaded when it changes.",
    ),
    _secret("ssl.keystore.password", "The password of a PKCS12 key store."),
    _secret("ssl.key.password", "The password of an encrypted PEM key."),
    _secret("ssl.keystore.key", "The key as PEM text, in place of a file."),
    _secret("ssl.keystore.certificate.chain", "The key's certificate chain as PEM text."),
    _text(
        "ssl.truststore.location",
        "A PEM or PKCS12 file with the authorities that sign the certificates of nodes and clients."
        " Reloaded when it changes.",
    ),
    _secret("ssl.truststore.password", "The password of a PKCS12 trust store."),
    _secret("ssl.truststore.certificates", "The authorities as PEM text, in place of a file."),
    *(
        _text(
            f"ssl.{store}.type", "Any value: the file's content tells whether it is PEM or PKCS12."
        )
        for store in ("keystore", "truststore")
    ),
    ConfigKey(
        "ssl.enabled.protocols",
        ConfigType.LIST,
        "TLSv1.2,TLSv1.3",
        "The versions of TLS in use.",
        choices=("TLSv1.2", "TLSv1.3"),
    ),
    ConfigKey(
        "ssl.client.auth",
        ConfigType.STRING,
        "none",
        "Whether clients must show a certificate. A SASL_SSL listener takes only its own value,"
        " listener.name.NAME.ssl.client.auth.",
        choices=("none", "requested", "required"),
    ),
    _text(
        "ssl.principal.mapping.rules",
        "How a certificate's subject becomes a user name: RULE:pattern/replacement/[LU] and DEFAULT,"
        " separated by commas. The first rule that matches applies.",
        "DEFAULT",
    ),
    ConfigKey(
        "ssl.endpoint.identification.algorithm",
        ConfigType.STRING,
        "https",
        "https: a node's certificate must name the host that others connect to. Empty: no check.",
        pattern="(?i)(https)?",
    ),
)

SASL_KEYS: Final = (
    ConfigKey(
        "sasl.enabled.mechanisms",
        ConfigType.LIST,
        "SCRAM-SHA-512,SCRAM-SHA-256",
        "The mechanisms that a SASL listener offers. GSSAPI is refused.",
        choices=(*MECHANISMS, KERBEROS),
    ),
    _secret(
        "sasl.jaas.config",
        "A JAAS line: this node's username and password for other nodes, and for PLAIN each"
        ' user_NAME="password". Usually given as listener.name.NAME.MECHANISM.sasl.jaas.config.',
    ),
    ConfigKey(
        "connections.max.reauth.ms",
        ConfigType.LONG,
        "0",
        "A client must log in again within this time, and before its token expires. 0: only tokens"
        " limit a session.",
        low=0,
    ),
    ConfigKey(
        "sasl.server.max.receive.size",
        ConfigType.INT,
        "65536",
        "The largest request of a client that has not logged in, in bytes.",
        low=1024,
    ),
    ConfigKey(
        "connection.failed.authentication.delay.ms",
        ConfigType.INT,
        "100",
        "How long a failed login waits for its response.",
        low=0,
    ),
    ConfigKey(
        "connections.max.login.ms",
        ConfigType.INT,
        "10000",
        "A connection is closed if its TLS handshake and login together take longer.",
        low=1,
    ),
    _text(
        "sasl.oauthbearer.jwks.endpoint.url",
        "An https: or file: URL with the keys that sign tokens (JWKS).",
    ),
    ConfigKey(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        ConfigType.LONG,
        "3600000",
        "How often the keys are read again. A token with an unknown key id also causes that.",
        low=1,
    ),
    _text("sasl.oauthbearer.expected.issuer", "The issuer (iss) that a token must name. Required."),
    ConfigKey(
        "sasl.oauthbearer.expected.audience",
        ConfigType.LIST,
        None,
        "A token must name one of these audiences (aud). Required.",
    ),
    ConfigKey(
        "sasl.oauthbearer.allowed.algorithms",
        ConfigType.LIST,
        "RS256,ES256",
        "The algorithms that a token may be signed with.",
        choices=tuple(f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    ),
    _text("sasl.oauthbearer.sub.claim.name", "The claim that holds the user's name.", "sub"),
    ConfigKey(
        "sasl.oauthbearer.clock.skew.seconds",
        ConfigType.INT,
        "30",
        "How far the issuer's clock may differ from this node's.",
        low=0,
    ),
    _text(
        "sasl.oauthbearer.token.endpoint.url",
        "Where this node gets its token for other nodes: an https: URL, with clientId and"
        " clientSecret in the JAAS line, or a file: URL of a token.",
    ),
    *(
        ConfigKey(
            f"sasl.{side}.callback.handler.class",
            ConfigType.CLASS,
            None,
            f"Only Kafka's {name}, which flowlog has built in.",
            pattern=_OAUTH_CLASS.format(name),
        )
        for side, name in (
            ("server", "OAuthBearerValidatorCallbackHandler"),
            ("login", "OAuthBearerLoginCallbackHandler"),
        )
    ),
)

NODE_KEYS: Final = (
    ConfigKey(
        "security.inter.broker.protocol",
        ConfigType.STRING,
        None,
        f"Chooses the inter-broker listener by its protocol: {', '.join(PROTOCOLS)}.",
        pattern=f"(?i){'|'.join(PROTOCOLS)}",
    ),
    *(
        ConfigKey(
            f"sasl.mechanism.{name}.protocol",
            ConfigType.STRING,
            None,
            f"The mechanism with which this node logs in to {others}; by default the first that the"
            " listener offers.",
            choices=(*MECHANISMS, KERBEROS),
        )
        for name, others in (
            ("inter.broker", "other brokers"),
            ("controller", "controller listeners"),
        )
    ),
    _text(
        INITIAL_USERS,
        "A file of SCRAM users to create if the cluster has none. One a line, as for kafka-storage"
        " --add-scram: SCRAM-SHA-512=[name=admin,password=secret].",
    ),
)

PER_LISTENER: Final = frozenset({"max.connections", *(key.name for key in TLS_KEYS + SASL_KEYS)})
SECURITY_KEYS: Final = (*TLS_KEYS, *SASL_KEYS, *NODE_KEYS)
UNSET_IF_EMPTY: Final = frozenset(key.name for key in SECURITY_KEYS) - {
    "ssl.endpoint.identification.algorithm",
    "sasl.enabled.mechanisms",
}
"""Templates leave such settings empty. For the other two, empty is a value."""
