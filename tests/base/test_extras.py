import tomllib
from pathlib import Path

import pytest

from flowlog.base.extras import MissingExtraError, require


def test_a_missing_library_names_its_extra():
    with pytest.raises(MissingExtraError, match=r"fl\.odd needs the package absent") as raised:
        require("absent", extra="odd", needed_by="fl.odd")
    assert raised.value.hint == "in flowlog's checkout, run pip install '.[odd]'"


def test_the_extra_all_has_every_extra_of_the_product():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    wanted = extras.keys() - {"all", "test", "dev", "docs", "examples"}
    assert set(extras["all"]) == {f"flowlog[{name}]" for name in wanted}
