"""Web console: the clients, caches and sampler that all routes share for one person.

The *sampler* is the thread that polls the cluster for its health, rates and lags.
"""

from __future__ import annotations

import shlex
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from flowlog.client.access.people import UNRESTRICTED, Actor
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.registry import display
from flowlog.registry.client import named_registry
from flowlog.registry.server.rights import visible_schema
from flowlog.registry.server.store import Store

from .activities import Activities
from .catalog import CatalogCache
from .decoding import DeclaredFormats, Decoder
from .sampler import Sampler


class Context:
    """The clients, caches and sampler that serve one person's requests.

    Its parts are safe to use from several threads, and connect on first use.
    """

    def __init__(
        self,
        settings: ClientSettings,
        mode: str,
        workers: Sequence[str],
        closing: threading.Event,
        actor: Actor = UNRESTRICTED,
        schemas: Store | None = None,
    ) -> None:
        self.actor = actor
        """Ask it before showing what does not come from the brokers through `settings`."""
        self.port_schemas = schemas
        """The registry on the same port, which has another login: see `visible_subjects`."""
        self.settings = settings
        self.mode = mode
        self.closing = closing
        self.cluster = Cluster(settings)
        self.catalog = CatalogCache(settings)
        self.sampler = Sampler(self.catalog, closing)
        self.activities = Activities(self.cluster, workers, actor)
        self.diff_lock = threading.Lock()
        self.stack = ExitStack()
        """What is closed with it."""
        if schemas is None or named_registry():
            by_schema = display.open_decoder(self.cluster, self.stack)
        else:
            by_schema = display.Decoder(partial(visible_schema, actor, schemas))
        self.decoder = Decoder(by_schema, DeclaredFormats(self.cluster))

    def close(self) -> None:
        """End the sampler, the feeds and the jobs. It may block for a few seconds."""
        self.closing.set()
        self.sampler.wait_closed()
        self.stack.close()
        self.cluster.wire.close()
        self.catalog.wire.close()

    def refresh(self) -> None:
        """Call it after a change, so that the next page shows it."""
        self.catalog.forget()
        self.sampler.forget()

    def command(self, verb: str, *arguments: object, options: Sequence[object] = ()) -> str:
        """A `flowlog` command for this cluster, quoted for a POSIX shell.

        It always names the brokers, as the shell's default may be another cluster. It has no `-X`
        properties, which may be secret.
        """
        names = [str(argument) for argument in arguments]
        flags = [*map(str, options), "-b", self.settings.bootstrap]
        has_dash = any(name.startswith("-") for name in names)
        words = [*flags, "--", *names] if has_dash else [*names, *flags]
        return f"flowlog {verb} {shlex.join(words)}"
