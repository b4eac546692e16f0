"""`Authority`: a private certificate authority, which issues certificates for nodes and clients."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CLOCK_SKEW: Final = timedelta(hours=1)
USES: Final = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
"""A node is both: it connects to the others."""


@dataclass(frozen=True)
class Authority:
    """A signing key and its certificate. All keys are ECDSA on the curve P-256."""

    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @classmethod
    def create(cls, name: str = "flowlog CA", *, days: float = 3650) -> Self:
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _builder(name, key, days=days, is_authority=True).issuer_name(_subject(name))
        return cls(key, builder.sign(key, hashes.SHA256()))

    @classmethod
    def load(cls, key_pem: str, trusted_pem: str) -> Self:
        """The authority with this key, among those of a trust store. Raises ValueError."""
        try:
            key = serialization.load_pem_private_key(key_pem.encode(), None)
        except ValueError, TypeError:
            key = None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("it is not an unencrypted ECDSA key in PEM")
        for certificate in x509.load_pem_x509_certificates(trusted_pem.encode()):
            if certificate.public_key() == key.public_key():
                return cls(key, certificate)
        raise ValueError("the key belongs to another authority")

    @property
    def pem(self) -> str:
        """The certificate, for trust stores."""
        return self.certificate.public_bytes(serialization.Encoding.PEM).decode()

    @property
    def key_pem(self) -> str:
        return _key_pem(self.key)

    def issue(
        self, name: str, hosts: Sequence[str] = (), *, days: float = 825, server_only: bool = False
    ) -> str:
        """A new key and its certificate for `CN=name`, as one PEM text: a key store.

        `server_only`: no server accepts it from a client.
        """
        uses = (ExtendedKeyUsageOID.SERVER_AUTH,) if server_only else USES
        key = ec.generate_private_key(ec.SECP256R1())
        signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        builder = (
            _builder(name, key, days=days, is_authority=False)
            .issuer_name(self.certificate.subject)
            .add_extension(signer, critical=False)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        )
        if hosts:
            names = x509.SubjectAlternativeName(map(_host_name, hosts))
            builder = builder.add_extension(names, critical=False)
        certificate = builder.sign(self.key, hashes.SHA256())
        return _key_pem(key) + certificate.public_bytes(serialization.Encoding.PEM).decode()

    def renew(
        self, pem: str, more_hosts: Sequence[str], *, days: float, former: Sequence[str] = ()
    ) -> str:
        """As `issue`, with the name, hosts and uses of an earlier certificate. Raises ValueError.

        `former`: other authorities that may have signed it.
        """
        if not any(is_signed_by(pem, authority_pem) for authority_pem in (self.pem, *former)):
            raise ValueError("another authority has signed it")
        old = x509.load_pem_x509_certificate(pem.encode())
        try:
            uses = old.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
            names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except x509.ExtensionNotFound:
            raise ValueError("it is not a server's certificate") from None
        name = old.subject.rfc4514_string().removeprefix("CN=")
        if old.subject != _subject(name):
            raise ValueError("its subject has more than a common name")
        hosts = dict.fromkeys([*(str(host.value) for host in names), *more_hosts])
        server_only = ExtendedKeyUsageOID.CLIENT_AUTH not in uses
        return self.issue(name, list(hosts), days=days, server_only=server_only)


def certificates_in(pem: str) -> list[str]:
    """Each certificate of a PEM text, spelled as `Authority.pem` does. Raises ValueError."""
    found = x509.load_pem_x509_certificates(pem.encode())
    return [certificate.public_bytes(serialization.Encoding.PEM).decode() for certificate in found]


def is_signed_by(pem: str, authority_pem: str) -> bool:
    """Whether the first certificate in `authority_pem` has signed the first in `pem`.

    Raises ValueError if a text has none.
    """
    signed, signer = (
        x509.load_pem_x509_certificate(text.encode()) for text in (pem, authority_pem)
    )
    try:
        signed.verify_directly_issued_by(signer)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def valid_until(pem: str) -> datetime:
    """When the first certificate in the text expires."""
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc


def _builder(
    name: str, key: ec.EllipticCurvePrivateKey, *, days: float, is_authority: bool
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    end = now + timedelta(days=days)
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, end) - CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()
