"""Closes the sockets that kafka-python drops.

The library does not close a socket that is refused, or that is still connecting when its client
closes. The garbage collector would warn of that socket, and fail whichever test is running by then.
"""

import socket
import ssl

from kafka.net.inet import KafkaNetSocket
from kafka.net.transport import KafkaSSLTransport


class _ClosingSocket(socket.socket):
    def __del__(self):
        self.close()


class _ClosingTlsSocket(ssl.SSLSocket):
    def __del__(self):
        self.close()


def close_dropped_sockets():
    """Affects only kafka-python: a socket that other code leaves open still fails a test."""
    build_context = KafkaSSLTransport._build_ssl_context

    def build_closing_context(config):
        context = build_context(config)
        context.sslsocket_class = _ClosingTlsSocket
        return context

    KafkaNetSocket.socket = _ClosingSocket
    KafkaSSLTransport._build_ssl_context = staticmethod(build_closing_context)
