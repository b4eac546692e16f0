"""The guide's ten questions have the answers that it prints."""

import pytest

from flowlog.cli.main import main
from flowlog.client.producing import RecordWriter
from flowlog.client.topics import NewTopic, create_topic
from flowlog.demo.flight_data import january, report
from tests.docs.blocks import DOCS, blocks
from tests.frames.logs import cluster_of


@pytest.mark.thorough
def test_each_query_prints_the_answer_below_it(flowlog_broker, capsys):
    cluster, page = cluster_of(flowlog_broker), DOCS / "guide" / "sql.md"
    create_topic(cluster, NewTopic("flights", 1))
    with RecordWriter(cluster, "flights") as writer:
        for flight in january():
            writer.write(report(flight))
    queries, answers = ([one.text for one in blocks(page, kind)] for kind in ("sql", "text"))
    assert len(queries) == 10
    assert main(["sql", "-b", flowlog_broker.bootstrap, "".join(queries)]) == 0
    assert capsys.readouterr().out == "\n".join(answers)
