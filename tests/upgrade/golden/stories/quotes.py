"""Async calls in flight, and the records, results and timers that wait for them: `stored/quotes.py`."""

import json
import sys
from collections import Counter, defaultdict
from itertools import accumulate

from tests.upgrade.golden.story import START_MS, Story, texts
from tests.upgrade.releases import EIGHTH, SECOND, SEVENTH

HOUR_MS = 3_600_000
INPUTS = "amounts", "searches", "notes", "messages", "lines"
STORED = {"search": 1, "publish": 2, "chat": 6, "spell": 3}
"""By step, how many records and results wait."""
CHAT_OUTPUTS = {
    "replies": {
        "ada": ["1: hi", "2: hi slow", "3: hi slow bye", "4: ended after 3"],
        "bob": ["1: hi", "2: ended after 1"],
        "cy": ["1: hi", "2: ended after 1"],
        "dan": ["1: hi"],
        "eve": ["1: stay", "2: ended after 1"],
    },
    "found": {"for-ada": ["SLOW"], "for-bob": ["TEA"]},
    "audit": {"ada": ["slow"], "bob": ["tea"]},
    "published": {"ada": ["SLOW"], "bob": ["JAM"]},
    "spelled": {"ada": ["SLOW-A", "B"]},
}


class Quotes(Story):
    """Up to 0.4.0 a call holds its input back. A later release stores what waits, and has the chats too."""

    name, oldest, outputs = "quotes", SECOND, ("quoted", *CHAT_OUTPUTS)

    def __init__(self, site):
        super().__init__(site)
        self.has_chats = self.keeps_state = self.archive.is_since(SEVENTH)
        self.env = {"QUOTES_CHATS": "1" * self.has_chats}

    def begin(self):
        self.client.create([*INPUTS, *self.outputs])
        self.say("amounts", ada="1")
        with self.worker() as running:
            running.wait_until(lambda: texts(self.records()["quoted"]), [("ada", "2")])
            running.stop()

    def interrupt(self):
        (self.folder / "away").touch()
        self.say("amounts", ada="2")
        with self.worker() as running:
            running.wait_until((self.folder / "offering").exists)
            if self.has_chats:
                self.leave_chats(running)
                running.stop()
        (self.folder / "away").unlink()
        if self.has_chats:
            assert self.stored_counts() == STORED
            (self.folder / "released-calls.json").write_text(json.dumps(self.calls()))

    def leave_chats(self, running):
        self.say("searches", ada="slow", bob="tea")
        self.say("notes", ada="slow")
        running.wait_until(self.stored_counts, {"search": 1, "publish": 1})
        self.say("notes", bob="jam")
        self.say("lines", ada="slow-a slow-bad b")
        self.say("messages", ada="hi", bob="hi", eve="stay")
        running.wait_until(lambda: len(self.records()["replies"]), 3)
        self.say("messages", ada="slow")
        self.say("messages", ada="bye")
        self.say("messages", hour=2, cy="hi")  # The three timers fire.
        running.wait_until(lambda: sum(not x.startswith("spell") for x in self.calls()), 11)
        running.wait_until(self.stored_counts, STORED)

    def resume(self, running):
        self.say("amounts", ada="3")
        if self.has_chats:
            self.say("messages", hour=4, dan="hi")  # The timer of cy fires.
        self.check(running)

    def check_stopped(self):
        super().check_stopped()
        if not self.has_chats:
            return
        headers = [record.headers() for record in self.client.read("found", "audit")]
        assert headers == [[("by", b"search")]] * 4
        [letter] = self.client.read("quotes-dlq")
        assert letter.value() == b"slow-a slow-bad b"
        counts = Counter(self.calls())
        released = json.loads((self.folder / "released-calls.json").read_text())
        for call in released:  # Only the unfinished ones are made again, with their ids.
            assert counts[call] == 1 + (" slow" in call or self.has_other_code(call)), counts
        later = sorted(call.rpartition(" ")[0] for call in counts.keys() - released)
        chats = ["chat ada bye", "chat ada end", "chat cy end", "chat dan hi"]
        assert later == [*chats, "spell ada b", "spell ada slow-bad"]

    def has_other_code(self, call):
        """A result that was stored ahead of its record is kept only for the same bytecode."""
        python = (3, 14) if self.archive.last == EIGHTH else (3, 11)
        return call.startswith("search bob") and sys.version_info[:2] != python

    def say(self, topic, *, hour=0, **by_key):
        self.send((topic, key, text, START_MS + hour * HOUR_MS) for key, text in by_key.items())

    def stored_counts(self):
        commits = (commit.get("ca", {}) for _, commit in self.client.commits("quotes"))
        return {step: x[3] for calls in commits for step, x in calls.items() if step in STORED}

    def calls(self):
        """Each call's step, key, text and `ctx.id`."""
        return (self.folder / "calls").read_text().splitlines()

    def expected_outputs(self):
        totals = accumulate(2 * int(one.value) for one in self.sent("amounts"))
        chats = CHAT_OUTPUTS if self.has_chats else {name: {} for name in CHAT_OUTPUTS}
        return {"quoted": {"ada": list(map(str, totals))}, **chats}

    def found_outputs(self, records):
        found = {name: defaultdict(list) for name in self.outputs}
        for name, by_key in found.items():
            for key, text in texts(records[name]):
                by_key[key].append(text)
        return found
