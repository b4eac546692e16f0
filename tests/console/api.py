"""Calls the console's JSON routes."""

import json
import time

from tests.waiting import Deadline

DEADLINE_S = 90


class Api:
    """Each call checks the status, and returns the JSON."""

    def __init__(self, http):
        self.http = http

    def get(self, path, status=200, **query):
        response = self.http.get(f"/api/v1/{path}", params=query)
        assert response.status_code == status, response.text
        return response.json()

    def post(self, path, status=200, *, execute=False, **body):
        response = self.http.post(f"/api/v1/{path}", params={"execute": execute}, json=body)
        assert response.status_code == status, response.text
        return response.json()

    def get_when(self, is_wanted, path, **query):
        """The first answer that is wanted: what the sampler knows comes a little later."""
        deadline = Deadline(DEADLINE_S)
        while True:
            response = self.http.get(f"/api/v1/{path}", params=query)
            if response.status_code == 200 and is_wanted(response.json()):
                return response.json()
            deadline.check(response.text)
            time.sleep(0.05)


def login_of(settings):
    """The user and the password of these client settings, for httpx's `auth`."""
    return settings.user, settings.properties["sasl.password"]


def events(response):
    """The id and the data of each server-sent event."""
    last_id = ""
    for line in response.iter_lines():
        if line.startswith("id: "):
            last_id = line.removeprefix("id: ")
        elif line.startswith("data: "):
            yield last_id, json.loads(line.removeprefix("data: "))
