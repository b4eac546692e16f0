"""The process that serves a broker's HTTP port. `broker.metrics.http_port` starts it.

GET /           the console
GET /metrics    the broker's metrics, for Prometheus
GET /livez      200 while the broker starts or its event loop answers, else 503
GET /readyz     200 once it serves clients and its replicas have caught up, else 503 with the reason
/subjects, /schemas …    the schema registry
"""

from __future__ import annotations

import logging
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import accumulate
from typing import Final

import click
from prometheus_client import CollectorRegistry, Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse, Response
from starlette.routing import BaseRoute, Mount, Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from flowlog.acls import Operation
from flowlog.base.logs import configure_logging
from flowlog.base.ports import is_loopback
from flowlog.broker.durations import BOUNDS_S
from flowlog.broker.metrics import catalogue, channel
from flowlog.client.access.logins import ClusterLogins
from flowlog.client.cluster import Cluster
from flowlog.client.resolving import configured_login, resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import FILE_NAME, PROFILE_VARIABLE, load_config
from flowlog.config.sections import HttpSettings, http_settings
from flowlog.console.mount import MountedConsole, chosen_mode
from flowlog.errors import ConfigError
from flowlog.registry.server.routes import RegistryApp
from flowlog.registry.server.store import Store
from flowlog.web.gate import GatedRoute, any_login, on_cluster
from flowlog.web.metrics import metrics_route
from flowlog.web.server import WebServer

logger = logging.getLogger("flowlog.web")

METRICS_WAIT_S: Final = 30.0
STATUS_WAIT_S: Final = 5.0
STARTING_WAIT_S: Final = 0.2
"""Recovering the logs keeps the broker's event loop busy, which is no reason to restart it."""
NICENESS: Final = 5
END_WAIT_S: Final = 2.0


def mounted_apps(
    bootstrap: str, server: WebServer, stack: ExitStack, as_node: dict[str, str] | None = None
) -> list[BaseRoute]:
    """The routes of the apps on this port, which are Kafka clients of the broker at `bootstrap`.

    Called once, when the broker serves. The first route that matches wins, so an app at
    `Mount("", app)` goes last. `stack` is closed before the server stops.

    With personal logins the process needs no user. The registry then reads and writes its topic
    `as_node`. The console never does: the token would have a super user's rights.
    """
    mode = chosen_mode()
    try:
        settings = resolve_settings(bootstrap, serves_people=True)
    except ConfigError as error:
        advice = login_advice(error, os.environ.get(PROFILE_VARIABLE, ""))
        logger.warning("%s: %s", server.url, advice)
        return [Route("/", PlainTextResponse(advice + "\n", 503)), Mount("", _unavailable(advice))]
    if settings.http.needs_own_token and not server.access.asks_for_login:
        raise ConfigError("[client] has got a login since the port was opened; restart the broker")
    server.logins = ClusterLogins.if_configured(settings)
    for_store = settings
    if settings.lacks_user and as_node is not None:
        properties = dict(as_node)
        for_store = ClientSettings(properties.pop("bootstrap"), properties, settings.timeout_s)
    elif settings.lacks_user:
        logger.warning("%s: the schema registry needs sasl.username in [client]", server.url)
    store = stack.enter_context(closing(Store(Cluster(for_store))))
    # A console that anyone may write with can write the registry's topic too.
    may_change = server.access.has_token or is_loopback(server.host) or mode == "read-write"
    registry = RegistryApp(store, may_change=may_change).routes()
    if mode == "off":
        return [*registry, GatedRoute("/", lambda _: RedirectResponse("metrics"), any_login)]
    schemas = store if server.logins and not for_store.lacks_user else None
    console = MountedConsole(settings, mode=mode, host=server.host, schemas=schemas)
    stack.callback(console.close)
    return [*registry, Mount("", console)]


def _own_access() -> HttpSettings:
    """`[http]`, and whether this process has a login, before it knows the broker's address."""
    file = load_config()
    access = http_settings(file)
    with suppress(ConfigError):  # `mounted_apps` reports it, and mounts nothing.
        return replace(access, cluster_login=configured_login({}, file))
    return access


def login_advice(error: ConfigError, profile: str) -> str:
    """What to configure, if the client settings of this process are incomplete."""
    section = f"[profile.{profile}.client]" if profile else "[client]"
    return (
        f"The console and the schema registry are off, as they cannot log in to the cluster: {error}."
        f" Set sasl.username and sasl.password.file in {section} of {FILE_NAME}, and restart the"
        " broker. Or run `flowlog console` with a --profile that has a login."
        " /metrics, /livez and /readyz work without one."
    )


class BrokerRoutes(Collector):
    """The routes of a broker's HTTP port, which serve its metrics and health.

    They pass other requests to the console and the registry.
    """

    def __init__(self, broker: socket.socket) -> None:
        self._broker = broker
        self.bootstrap = ""
        self.as_node: dict[str, str] | None = None
        self.mounted: ASGIApp = _unavailable("the broker is starting")

    def app(self) -> Starlette:
        """The whole port."""
        registry = CollectorRegistry(auto_describe=False)
        registry.register(self)
        app = Starlette(
            routes=[
                metrics_route(registry, on_cluster(Operation.DESCRIBE)),
                GatedRoute("/livez", self._live, any_login),
                GatedRoute("/readyz", self._ready, any_login),
            ],
            exception_handlers={OSError: lambda *_: _unavailable("the broker does not answer")},
        )
        app.router.default = self._serve_mounted
        return app

    def status(self) -> channel.Status:
        """Ask the broker for its status.

        Raises OSError if a broker that has started does not answer.
        """
        timeout_s = STATUS_WAIT_S if self.bootstrap else STARTING_WAIT_S
        try:
            status = channel.ask(self._broker, channel.STATUS, channel.Status, timeout_s=timeout_s)
        except OSError:
            if self.bootstrap:
                raise
            return channel.Status("", "the broker is starting")
        # At once: other threads read them.
        self.as_node, self.bootstrap = status.as_node, status.bootstrap
        return status

    def collect(self) -> Iterator[Metric]:
        """Ask the broker for its metrics. Raises OSError if the broker does not answer."""
        snapshot = channel.ask(
            self._broker, channel.METRICS, catalogue.Snapshot, timeout_s=METRICS_WAIT_S
        )
        snapshot = catalogue.with_certificates(snapshot)
        for metric in catalogue.METRICS:
            yield _family(metric, snapshot.get(metric.name, []))

    async def _serve_mounted(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self.mounted(scope, receive, send)

    def _live(self, _request: Request) -> Response:
        self.status()
        return JSONResponse({"status": "ok"})

    def _ready(self, _request: Request) -> Response:
        reason = self.status().why_not_ready
        return _unavailable(reason) if reason else JSONResponse({"status": "ok"})


def _unavailable(reason: str) -> Response:
    return JSONResponse({"error": reason}, 503, {"retry-after": "1"})


def _family(metric: catalogue.Metric, rows: list[catalogue.Row]) -> Metric:
    if metric.kind == "histogram":
        histogram = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
        for labels, value in rows:
            assert isinstance(value, list), metric
            buckets = zip([*map(str, BOUNDS_S), "+Inf"], accumulate(value[:-1]), strict=True)
            histogram.add_metric(labels, list(buckets), value[-1])
        return histogram
    kind = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
    family = kind(metric.name, metric.help, labels=metric.labels)
    for labels, value in rows:
        assert not isinstance(value, list), metric
        family.add_metric(labels, value)
    return family


def _watch_broker(has_ended: threading.Event) -> None:
    """End this process soon after the broker, whatever its other threads wait for."""
    with suppress(OSError):
        while os.read(sys.stdin.fileno(), 4096):
            pass
    has_ended.set()
    threading.Event().wait(END_WAIT_S)
    os._exit(0)


@click.command()
@click.argument("listener", type=int)
@click.argument("broker", type=int)
@click.argument("address")
def serve(listener: int, broker: int, address: str) -> None:
    """Serve on the descriptor LISTENER, and ask the broker on BROKER, until standard input closes."""
    configure_logging(logging.WARNING)
    has_ended = threading.Event()
    threading.Thread(target=_watch_broker, args=(has_ended,), daemon=True).start()
    with suppress(OSError):
        os.nice(NICENESS)  # The broker's clients go first.
    broker_socket = socket.socket(fileno=broker)
    broker_socket.settimeout(STATUS_WAIT_S)
    routes = BrokerRoutes(broker_socket)
    server = WebServer(address, listener=socket.socket(fileno=listener), access=_own_access())
    server.start(routes.app())
    with ExitStack() as stack:
        stack.callback(server.stop)
        while not routes.bootstrap:
            with suppress(OSError):
                routes.status()
            if not routes.bootstrap and has_ended.wait(STARTING_WAIT_S):
                return
        try:
            routes.mounted = Router(mounted_apps(routes.bootstrap, server, stack, routes.as_node))
        except Exception as error:  # Metrics and health go on without them.
            logger.error("%s serves only metrics and health: %s", server.url, error)
            routes.mounted = _unavailable(str(error))
        has_ended.wait()


if __name__ == "__main__":
    serve()
