"""A registry on a loopback port, and generated Protobuf classes, for tests."""

import importlib
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import httpx
import pytest

from flowlog.base.ports import free_ports
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.registry.client import Registry
from flowlog.registry.server.routes import RegistryApp
from flowlog.registry.server.state import State
from flowlog.registry.server.store import Store
from flowlog.testing.broker_process import BrokerProcess
from flowlog.web.server import WebServer
from tests.waiting import stretched


class MemoryStore:
    """A `Store` without a cluster."""

    def __init__(self):
        self.state = State()
        self.records = []

    def read(self, look):
        return look(self.state)

    def change(self, decide):
        decision = decide(self.state)
        for record in decision.records:
            self.state.apply(record)
            self.records.append(record)
        return decision.answer


@contextmanager
def serving(bootstrap=None, *, wrap=lambda app: app, access=None):
    """Yields an HTTP client with `.url` and `.store`. Without a cluster, the store is in memory."""
    with ExitStack() as stack:
        store = MemoryStore()
        if bootstrap is not None:
            store = stack.enter_context(
                closing(Store(Cluster(ClientSettings(bootstrap=bootstrap))))
            )
        server = WebServer("127.0.0.1:0", access=access)
        server.start(wrap(RegistryApp(store)))
        stack.callback(server.stop)
        client = stack.enter_context(
            httpx.Client(base_url=server.url, timeout=stretched(60), trust_env=False)
        )
        client.url, client.store = server.url, store
        yield client


@contextmanager
def broker_with_registry(folder):
    """Yields a broker's process; `.registry` is the URL of its HTTP port."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {"auto.create.topics.enable": "true", "group.initial.rebalance.delay.ms": "0"}
    with BrokerProcess(folder, settings, arguments=["--http", address]) as broker:
        broker.registry = f"http://{address}"
        with pytest.raises(ValueError, match="no schema"):  # The client waits until it serves.
            Registry(broker.registry, timeout_s=120).schema(1)
        yield broker


class Gate:
    """Middleware that gives its own response while `.response` is set."""

    def __init__(self):
        self.response = None
        self.refused_count = 0
        self.logins = []

    def __call__(self, app):
        async def serve(scope, receive, send):
            self.logins.append(dict(scope["headers"]).get(b"authorization"))
            response = self.response
            self.refused_count += response is not None
            await (response or app)(scope, receive, send)

        return serve


def generated(folder, **files):
    """The modules that protoc makes of these .proto files. Their names must be new in the process."""
    for name, text in files.items():
        (folder / f"{name}.proto").write_text(text)
    names = [f"{name}.proto" for name in files]
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", *names]
    subprocess.run(command, cwd=folder, check=True)
    sys.path.insert(0, str(folder))
    try:
        return [importlib.import_module(f"{name}_pb2") for name in files]
    finally:
        sys.path.remove(str(folder))
