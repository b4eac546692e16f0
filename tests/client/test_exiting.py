"""A program ends cleanly while librdkafka's threads use OpenSSL."""

import subprocess
import sys

import pytest

import flowlog as fl
from tests.broker.security.secured import Keys

PROGRAM = """
import atexit, ctypes, threading
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings

libc = ctypes.CDLL(None)
libc["__cxa_atexit"](libc.abort, None, None)  # Reached only once OpenSSL has freed its state.
atexit.register(print, "Python's handler")
cluster = Cluster(ClientSettings({bootstrap!r}, {properties!r}))
for _ in range(4):
    threading.Thread(target=cluster.new_admin().list_topics, daemon=True).start()
try:
    cluster.metadata()
finally:
    libc.puts(b"C's buffer")
    raise SystemExit(4)
"""


@pytest.mark.e2e
@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="needs on_exit")
def test_clients_that_still_try_to_log_in_do_not_crash_the_exit(tmp_path):
    keys = Keys(tmp_path)
    eager = {"reconnect.backoff.ms": "1", "reconnect.backoff.max.ms": "1"}
    properties = keys.client() | eager | {"sasl.password": "wrong"}
    with fl.Broker(properties=keys.broker()) as broker:
        program = PROGRAM.format(bootstrap=broker.bootstrap, properties=properties)
        ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert ended.returncode == 4, ended.stderr
    assert set(ended.stdout.splitlines()) == {b"Python's handler", b"C's buffer"}
