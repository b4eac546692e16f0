"""`flowlog app forget` and `Client.forget` with a real broker and a real worker."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.test_app import Shop
from tests.waiting import stretched

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

CODE = """
from tests.streams.test_erasable_aggregates import Say, diary

app, notes = (one := diary("{name}")).app, one.notes
orders = app.topic("{name}-orders", value=int)


@app.table(orders, by=lambda order: "ada" if order % 2 else "bob")
def spent(total: int, order: int) -> int:
    return total + order
"""


def test_a_key_is_erased_and_a_reset_does_not_bring_it_back(each_broker, tmp_path, run):
    shop = Shop(each_broker.bootstrap, tmp_path)
    Path(shop.file).write_text(CODE.replace("{name}", shop.name), encoding="utf-8")
    command = "app", "forget", shop.file, "--key", "ada", "-b", shop.bootstrap

    def write(cents, text):
        for key, order in ("bob", cents), ("ada", cents + 1):
            client.send(code.orders, order)
            client.execute(code.notes, key, code.Say(text))

    def known(key):
        client.caught_up()
        return client.get(code.spent, key), [x.event.text for x in client.history(code.notes, key)]

    with shop.worker() as code, code.app.connect(shop.bootstrap) as client:
        write(10, "old")
        assert known("ada") == (11, ["old"])
        assert "CONFIRMATION_NEEDED" in run(*command)[2]
        out = subprocess.check_output(
            [sys.executable, "-m", "flowlog", *command, "-y", "-o", "json"], timeout=stretched(60)
        )
        plan = json.loads(out)
        assert {x["name"] for x in plan if x["action"] == "erase"} == {"notes", "counts", "spent"}
        assert {"input", "changelog", "secrets", "events"} < {x["kind"] for x in plan}
        assert known("ada") == (None, [])
        client.forget("bob", tables=[code.spent])
        write(100, "new")
        expected = (101, ["new"]), (100, ["old", "new"])
        assert (known("ada"), known("bob")) == expected
    assert (
        run("app", "reset", shop.file, "-y", "--state-dir", str(shop.state), "-b", shop.bootstrap)[
            0
        ]
        == 0
    )
    with shop.worker() as code, code.app.connect(shop.bootstrap) as client:
        assert (known("ada"), known("bob")) == expected
        assert [client.get(code.notes, key) for key in ("ada", "bob")] == ["new", "oldnew"]
    sys.modules.pop(Path(shop.file).stem, None)
