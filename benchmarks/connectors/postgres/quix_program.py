"""`JOB BOOTSTRAP URL NAME`: NAME is that of the table, and of the group."""

from __future__ import annotations

import sys
from urllib.parse import urlsplit

from quixstreams import Application
from quixstreams.sinks.community.postgresql import PostgreSQLSink

job, bootstrap, url, name = sys.argv[1:]
server = urlsplit(url)
app = Application(bootstrap, consumer_group=name, auto_offset_reset="earliest", commit_every=10_000)
sink = PostgreSQLSink(
    host=server.hostname,
    port=server.port,
    dbname="postgres",
    user="postgres",
    password="",
    table_name=name,
    schema_auto_update=False,
    include_metadata=False,
    primary_key_columns="id" if job == "upsert" else (),
    upsert_on_primary_key=job == "upsert",
)
app.dataframe(app.topic("sales")).sink(sink)
app.run()
