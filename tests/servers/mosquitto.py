"""`Mosquitto`: a real MQTT server on loopback."""

import getpass
import shutil
import socket
from contextlib import suppress

from flowlog.base.ports import free_ports
from tests.e2e.clients.cache import UnavailableError
from tests.process import Process
from tests.suite.second_try import first_start
from tests.waiting import wait_until


class Mosquitto:
    """A context manager. It keeps its sessions in `folder`, and queues without a limit."""

    def __init__(self, folder, *settings):
        if shutil.which("mosquitto") is None:
            raise UnavailableError("there is no mosquitto on the PATH: run scripts/test-servers")
        [self.port] = free_ports(1)
        self.url = f"mqtt://127.0.0.1:{self.port}"
        self._config = folder / "mosquitto.conf"
        lines = [
            f"user {getpass.getuser()}",
            "persistence true",
            f"persistence_location {folder}/",
            "max_queued_messages 0",
            f"listener {self.port} 127.0.0.1",
            *(settings or ["allow_anonymous true"]),
        ]
        self._config.write_text("\n".join(lines) + "\n")

    def __enter__(self):
        with first_start("Mosquitto"):
            self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self):
        self._process = Process(["mosquitto", "-c", self._config])
        wait_until(self._listens, what="Mosquitto listening")

    def kill(self):
        """With SIGTERM: after SIGKILL Mosquitto lacks the messages since its last save."""
        self._process.terminate()
        self._process.wait()

    def _listens(self):
        assert self._process.poll() is None, "Mosquitto has ended"
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
            return True
        return False
