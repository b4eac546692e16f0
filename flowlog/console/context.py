"""What the routes of one console share."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Sequence
from contextlib import ExitStack

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.registry.display import open_decoder

from .activities import Activities
from .catalog import CatalogCache
from .decoding import DeclaredFormats, Decoder
from .sampler import Sampler


class Context:
    """Its parts are safe to use from several threads, and connect on first use."""

    def __init__(
        self, settings: ClientSettings, mode: str, workers: Sequence[str], closing: threading.Event
    ) -> None:
        self.settings = settings
        self.mode = mode
        self.closing = closing
        self.cluster = Cluster(settings)
        self.catalog = CatalogCache(settings)
        self.sampler = Sampler(self.catalog, closing)
        self.activities = Activities(self.cluster, workers)
        self.diff_lock = threading.Lock()
        self.stack = ExitStack()
        """What is closed with the console."""
        self.decoder = Decoder(
            open_decoder(self.cluster, self.stack), DeclaredFormats(self.cluster)
        )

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
