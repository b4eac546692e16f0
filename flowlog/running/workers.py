"""Creates and runs a worker, which executes an app's steps, from the user's settings.

The worker serves the web console on its HTTP port.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flowlog.base.durable_files import write_durably
from flowlog.base.logs import app_argument, configure_logging
from flowlog.base.own_process import stop_event
from flowlog.client.resolving import names_cluster, resolve_settings, with_own_login
from flowlog.client.settings import ClientSettings
from flowlog.config.file import ConfigFile, load_config
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.console.mount import MountedConsole, chosen_mode
from flowlog.errors import ConfigError
from flowlog.streams.api.app_core import AppCore
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.jobs.job import Backlog
from flowlog.streams.runtime.serving.http_server import Pages
from flowlog.streams.runtime.worker import Worker

from .data_folder import DataFolder
from .table_records import TableRecorder


def configure(
    bootstrap: str | None,
    properties: Mapping[str, Any] | None,
    profile: str | None,
    given: WorkerSettings,
) -> tuple[ClientSettings, WorkerSettings]:
    """The arguments of `App.run`, completed from the environment and from `flowlog.toml`."""
    file = load_config(profile=profile)
    return resolve_settings(bootstrap, properties, file=file), worker_settings(file, given)


def share_login_with_registry(app: RunnableApp, settings: ClientSettings) -> None:
    """Let the app reach flowlog's schema registry as it reaches the cluster."""
    if isinstance(app, AppCore):
        app._registry.use_cluster_login(with_own_login(settings.http, settings.properties))


def new_worker(
    app: RunnableApp,
    settings: ClientSettings,
    own: WorkerSettings,
    *,
    backlog: Backlog | None = None,
) -> Worker:
    """A worker with resolved settings. In a data folder, it leaves its tables readable for commands."""
    if own.http is not None:
        chosen_mode()  # A wrong mode is refused before a port is opened.
    share_login_with_registry(app, settings)
    worker = Worker(
        app,
        bootstrap=settings.bootstrap,
        client_config=settings.properties,
        state_dir=None if own.state_dir is None else Path(own.state_dir),
        http=own.http,
        standbys=own.standbys,
        state_memory=own.state_memory,
        access=settings.http.without_login(),
        transport=own.transport,
        open_pages=open_console,
        backlog=backlog,
    )
    if own.state_dir is not None and (folder := DataFolder.around(Path(own.state_dir))):
        write_durably(folder.app_file, os.fsencode(app_argument()))
        worker.watch_stores(TableRecorder(folder, lambda: worker.last_topology).on_open)
    return worker


def run_until_stopped(worker: Worker, stop: threading.Event | None) -> None:
    """Run a worker in this thread, for `App.run`.

    Logging and signals are set up only if the worker is the whole program.
    """
    if stop is not None or threading.current_thread() is not threading.main_thread():
        worker.run(stop or threading.Event(), owns_process=False)
        return
    if not logging.getLogger().handlers:
        configure_logging(logging.INFO, form="%(asctime)s %(levelname)s %(message)s")
    with stop_event() as stop:
        worker.run(stop)


def uses_cluster(bootstrap: str | None, data_dir: str | None, file: ConfigFile) -> bool:
    """Whether a single run uses a cluster, and not a broker of its own."""
    if bootstrap and data_dir is not None:
        raise ConfigError(
            "a run has either a data folder or a cluster", hint="leave one of them out"
        )
    return data_dir is None and (bool(bootstrap) or names_cluster(file))


def open_console(settings: ClientSettings, host: str, address: str) -> Pages | None:
    mode = chosen_mode()
    return (
        None if mode == "off" else MountedConsole(settings, mode=mode, host=host, workers=[address])
    )
