"""librdkafka stands in for flowlog's own client: with Kerberos, other settings that it lacks, and old brokers."""

import flowlog.wire  # noqa: F401  # before any module of kio, which then loads much faster
