"""Backups of a running cluster, and the data directory that is made from one.

`taking` runs a backup: `cut` chooses the instant, `copying` copies each partition up to it.
`manifest` is the format, `target` the backups in one `ObjectStore`, and `restoring` reads one back.
"""

from __future__ import annotations

import flowlog.wire  # noqa: F401  # first: it keeps kio from loading what takes long
