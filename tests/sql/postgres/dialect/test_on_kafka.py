"""The PostgreSQL port in front of each kind of broker."""

from collections import Counter
from datetime import datetime
from uuid import uuid4

import pytest

from tests.frames.logs import cluster_of
from tests.sql.postgres.dialect.comparing import ROWS, write_topics
from tests.sql.postgres.serving import connect, serving


@pytest.mark.thorough
def test_a_panel_counts_the_records_of_its_time_range(each_broker):
    write_topics(each_broker, prefix := f"t{uuid4().hex}_")
    start = "2024-11-01T00:00:00Z"
    panel = f"""select floor(extract(epoch from _timestamp)/86400)*86400 as "time", count(*)
        from public.{prefix}requests where _timestamp between '{start}' and '2030-01-01T00:00:00Z'
        and status / 100 = 2 group by 1 order by 1"""
    expected = Counter(
        row["epoch"] // 86400 * 86400
        for row in ROWS["requests"]
        if row["epoch"] >= datetime.fromisoformat(start).timestamp() and row["status"] < 300
    )
    listing = "select table_schema from information_schema.tables where table_name = %s"
    with serving(cluster_of(each_broker).settings, "postgres") as server, connect(server) as client:
        assert client.execute(panel).fetchall() == sorted(expected.items()) != []
        assert client.execute(listing, [f"{prefix}hosts"]).fetchall() == [("public",)]
