"""An app that fails while it is imported is reported at a line of the user's."""

import pytest

from flowlog.cli.common.loading import load_app
from flowlog.errors import FlowlogError


def test_an_error_within_the_standard_library_names_the_line_of_the_app(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "broken_json.py").write_text('import json\njson.loads("{")\n')
    with pytest.raises(FlowlogError, match=r"broken_json\.py:2: JSONDecodeError"):
        load_app(str(tmp_path / "broken_json.py"))
