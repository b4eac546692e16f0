"""The metrics that say when the certificates of this process expire, for brokers and workers."""

from __future__ import annotations

from typing import Final

from .tls import certificates_in_use

EXPIRY: Final = "flowlog_certificate_expiry_timestamp_seconds"
RENEWAL: Final = "flowlog_certificate_renewal_timestamp_seconds"
LABELS: Final = ("store", "subject")
HELP: Final = {
    EXPIRY: "When a certificate in use expires: that of a listener, an HTTP port, a client or an authority.",
    RENEWAL: "When that certificate is due for renewal: 30 days before it expires, or a quarter of its life if that is less.",
}


def expiry_values() -> dict[str, dict[tuple[str, ...], float]]:
    """The times, by metric and label values.

    Of certificates with the same labels, the first to expire counts.
    """
    latest_first = sorted(
        certificates_in_use(), key=lambda certificate: certificate.end, reverse=True
    )
    found = {(certificate.store, certificate.subject): certificate for certificate in latest_first}
    return {
        EXPIRY: {labels: certificate.end.timestamp() for labels, certificate in found.items()},
        RENEWAL: {labels: certificate.renewal.timestamp() for labels, certificate in found.items()},
    }
