"""The app without its steps. The modules with steps import it from here; all others use `main`."""

from __future__ import annotations

import flowlog as fl

from shop import settings

app = fl.App("shop", version=1, partitions=settings.PARTITIONS)
