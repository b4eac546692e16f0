"""Lines of text through the files source."""

import gzip
import lzma

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import ConnectorError
from tests.io.driving import Driver

LOG = (
    b'\xef\xbb\xbf10%\r50%\nGET /\r\n\n  \n"quoted"\nK\xf6ln \xc3\xa9\n\0\0after\n\0\0\nlast\r\r\n'
)


def read(pattern, **options):
    driver = Driver(fl.io.files(pattern, settle="0s", **options))
    driver.poll()
    driver.stop()
    assert driver.bad_rows == []
    return driver


@pytest.mark.parametrize("options", [{}, {"value": bytes}, {"encoding": "latin-1"}], ids=str)
def test_the_lines_and_their_keys_are_those_of_tail(tmp_path, options):
    (path := tmp_path / "access.log").write_bytes(LOG[3:] if "encoding" in options else LOG)
    tail = Driver(fl.io.tail(path, **options))
    tail.poll()
    tail.stop()
    assert len(tail.records) == 8
    files = read(path, **options)
    assert files.values == tail.values
    assert {one.key for one in (*files.records, *tail.records)} == {str(path)}


def test_only_a_name_without_a_format_means_lines(tmp_path):
    (tmp_path / "access.log.2.gz").write_bytes(gzip.compress(b'"a"\nb'))
    (tmp_path / "names.jsonl").write_bytes(b'"c"\n')
    (tmp_path / "windows.txt").write_bytes("é\r\n".encode("utf-16"))
    assert read(tmp_path, value=str).values == ['"a"', "b", "c", "é"]
    assert read(tmp_path, format="lines").values == ['"a"', "b", '"c"', "é"]
    assert [one.key for one in read(tmp_path, value=str, key=str.upper).records][1:] == [*"BCÉ"]


def test_a_log_goes_on_after_a_restart_and_a_rotation(tmp_path):
    (path := tmp_path / "a.log").write_text("1\n\n")
    driver = read(tmp_path)
    path.write_text("1\n\n2\n")
    assert driver.poll() == ["1", "", "2"]
    driver.stop()
    path.rename(tmp_path / "a.log.1")
    path.write_text("3\n")
    assert driver.poll() == ["1", "", "2", "3"]
    driver.stop()


@pytest.mark.parametrize(
    ("name", "data", "problem"),
    [
        ("a.log.1.xz", lzma.compress(b"a\n"), "not compressed with gzip"),
        ("a.csv", b"a\n1\n", "has columns"),
    ],
    ids=["xz", "csv"],
)
def test_a_file_that_is_not_lines_is_refused(tmp_path, name, data, problem):
    (tmp_path / name).write_bytes(data)
    with pytest.raises(ConnectorError, match=problem):
        read(tmp_path)


def test_rows_need_a_class_and_lines_take_none():
    with pytest.raises(ConfigError) as caught:
        fl.io.files("in/*.csv")
    assert "flowlog infer 'in/*.csv'" in caught.value.hint
    with pytest.raises(ConfigError, match="str or bytes"):
        fl.io.files("a.log", value=dict, format="lines")


@pytest.mark.thorough
def test_a_run_that_refuses_tail_works_with_the_source_that_it_advises(tmp_path):
    (log := tmp_path / "access.log").write_text("GET /\nGET /a\n")

    def run(source):
        app, seen = fl.App("logs"), []
        app.source("lines", source(log)).filter(seen.append, name="seen")
        assert app.run_once().is_complete
        return seen

    with pytest.raises(ConfigError) as caught:
        run(fl.io.tail)
    assert "fl.io.files" in caught.value.hint
    assert run(fl.io.files) == ["GET /", "GET /a"]
