"""flowlog's own Kafka client, which reads and writes whole record batches.

It does non-blocking I/O in the caller's thread: a background thread would wait 5 ms for the GIL at
each system call while the caller computes. Only connecting and logging in run in threads.
"""

import flowlog.wire  # noqa: F401  # before any module of kio, which then loads much faster
