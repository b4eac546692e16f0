"""The settings that differ between deployments, from the environment.

flowlog reads its own, such as FLOWLOG_BOOTSTRAP. Rules that decide results belong in the code,
because `flowlog app plan` cannot see that a variable has changed.
"""

from __future__ import annotations

import os

PARTITIONS = int(os.environ.get("SHOP_PARTITIONS", "4"))
"""The partition count of new topics, and so the most workers that can share them."""

WAIT = os.environ.get("SHOP_WAIT", "20s")
"""How long a request waits for a worker. A deploy that is faster fails no request."""

HOSTS = os.environ.get("SHOP_HOSTS", "localhost,127.0.0.1").split(",")
"""The host names of the web service."""
