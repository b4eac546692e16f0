import re
import shlex
import tomllib
from pathlib import Path

import pytest

from flowlog.base.extras import MissingExtraError, require


def test_a_missing_library_names_its_extra():
    with pytest.raises(MissingExtraError, match=r"fl\.odd needs the package absent") as raised:
        require("absent", extra="odd", needed_by="fl.odd")
    assert raised.value.hint == "install flowlog's extra 'odd'"


def test_the_hint_installs_the_libraries_of_included_extras_and_never_flowlog_itself():
    with pytest.raises(MissingExtraError) as raised:
        require("absent", extra="postgres", needed_by="fl.odd")
    command = shlex.split(raised.value.hint.split("`")[1])
    names = [re.split("[<>]", word)[0] for word in command]
    assert names == ["pip", "install", "psycopg[binary]", "sqlalchemy"]


def test_the_extra_all_has_every_extra_of_the_product():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    wanted = extras.keys() - {"all", "test", "dev", "docs", "examples"}
    assert set(extras["all"]) == {f"flowlog[{name}]" for name in wanted}
