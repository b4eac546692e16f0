"""The schemas that a build stores are kio's, and are used only with the kio that they came from."""

import kio
import pytest

from flowlog.wire import schema, stored_schemas

uncached_schema = schema.message_schema.__wrapped__
uncached_read = stored_schemas.read.__wrapped__


@pytest.mark.thorough
def test_each_stored_schema_equals_the_one_from_kio(tmp_path, monkeypatch):
    schema.store_schemas(tmp_path / "schemas")
    stored = uncached_read(tmp_path / "schemas")
    messages = [(name, int(version), way) for name, version, way in map(str.split, stored)]
    assert ("produce", 9, "request") in messages
    monkeypatch.setattr(stored_schemas, "read", dict)
    wanted = [repr(uncached_schema(*message)) for message in messages]
    monkeypatch.setattr(stored_schemas, "read", lambda: stored)
    monkeypatch.delattr(schema, "kio_class")
    assert [repr(uncached_schema(*message)) for message in messages] == wanted


@pytest.mark.parametrize("change", ["kio", "code", "no file"])
def test_a_stale_or_missing_file_counts_as_empty(tmp_path, monkeypatch, change):
    path = tmp_path / "schemas"
    stored_schemas.write(path, {"key": "[]"})
    assert uncached_read(path) == {"key": "[]"}
    if change == "kio":
        monkeypatch.setattr(kio, "__version__", "0.0.1")
    elif change == "code":
        monkeypatch.setattr(stored_schemas, "_DESCRIBING_CODE", path)
    else:
        path.unlink()
    assert uncached_read(path) == {}
