"""`flowlog users`."""

from __future__ import annotations

import json

from flowlog.broker.embedded import Broker
from tests.broker.security.secured import Keys
from tests.broker.security.test_users import can_log_in


def test_a_users_life(run, tmp_path) -> None:
    keys = Keys(tmp_path)
    code, lines, _ = run("users", "initial", "admin", stdin="admin-secret\n")
    assert code == 0
    assert "admin-secret" not in lines
    keys.write("users", lines)
    login = keys.client(user="admin")
    login["sasl.password.file"] = keys.write("password", login.pop("sasl.password"))
    with Broker(properties=keys.broker()) as broker:

        def users(*arguments: str, stdin: str = "") -> tuple[int, str, str]:
            settings = [f"-X{name}={value}" for name, value in login.items()]
            return run("-b", broker.bootstrap, *settings, "users", *arguments, stdin=stdin)

        assert "no password" in users("add", "eve")[2]
        assert users("add", "eve", stdin="first\r\n")[0] == 0
        assert "USER_EXISTS" in users("add", "eve", stdin="other\n")[2]
        assert can_log_in(broker, keys, "eve", "first")
        listed = [
            (row["user"], row["mechanism"]) for row in json.loads(users("list", "-o", "json")[1])
        ]
        assert listed[2:] == [("eve", "SCRAM-SHA-256"), ("eve", "SCRAM-SHA-512")]

        assert users("password", "eve", "--password-file", keys.write("new", "second\n"))[0] == 0
        for mechanism in "SCRAM-SHA-256", "SCRAM-SHA-512":
            assert can_log_in(broker, keys, "eve", "second", mechanism)
            assert not can_log_in(broker, keys, "eve", "first", mechanism)

        assert "CONFIRMATION_NEEDED" in users("remove", "eve")[2]
        assert users("remove", "eve", "--yes")[0] == 0
        assert not can_log_in(broker, keys, "eve", "second")
        assert "USER_NOT_FOUND" in users("password", "eve", stdin="third\n")[2]
