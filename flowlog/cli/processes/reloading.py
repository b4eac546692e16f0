"""Reloading in `flowlog dev`: decides which processes run, from a save until the new code works.

A *candidate* imports the new code and decides what becomes of the state, while the earlier worker
goes on. Usually it then becomes the worker. A recompute needs a *follower* for that, because the
candidate's trial run of the new code may have changed the variables of the user's modules.
`cli/getting_started/dev_worker.py` is their side.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from .children import Child, ChildRequest, Events, Typed, has_terminal
from .dev_link import Answer, Role
from .session import DevSession
from .watching import NamedFiles


class Keyboard(Protocol):
    """The source of the user's answers."""

    def listen(self) -> bool:
        """Make the next typed line a `Typed` event. False if there is no terminal."""


class TerminalKeyboard:
    """A `Keyboard` on standard input, which reads only answers. Other lines are for a breakpoint."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._is_reading = False

    def listen(self) -> bool:
        import termios

        if not has_terminal():
            return False
        with suppress(termios.error):
            termios.tcflush(0, termios.TCIFLUSH)  # What was typed earlier is no answer.
        if not self._is_reading:
            self._is_reading = True
            threading.Thread(target=self._read, name="keyboard", daemon=True).start()
        return True

    def _read(self) -> None:
        line = b""
        with suppress(OSError):
            line = os.read(0, 4096)
        self._is_reading = False
        self._events.put(Typed(line.decode(errors="replace").strip()))


class Reloader:
    """The part of `flowlog dev` that carries out reloads.

    Starts and stops the candidate, the follower and the worker, and answers their requests.

    Only the thread that reads the events calls it.
    """

    def __init__(
        self,
        session: DevSession,
        app: str,
        keyboard: Keyboard,
        *,
        recomputes: bool,
        say: Callable[[str], None],
        ask: Callable[[str], None],
    ) -> None:
        self._session = session
        self._app = app
        self._keyboard = keyboard
        self._recomputes = recomputes
        self._say = say
        self._ask = ask
        self.files = NamedFiles()
        self.is_recomputing = False
        """Whether a recompute is known to be under way, or to have failed halfway."""
        self._candidate: Child | None = None
        self._follower: Child | None = None
        self._role: Role = "start"
        self._question: ChildRequest | None = None
        """The question that waits for the user's answer."""
        self._agreed_risks: set[str] = set()
        """The risks to which the user has agreed since the last save."""
        self._is_deleting = self._has_later_save = False
        self._is_follower_waiting = False
        self._unwatched_line = ""
        self._is_watching = False
        """Whether the candidate only waits for the follower to catch up."""

    def load(self, role: Role) -> None:
        """Begin with the code as it is now, and give up the code of an earlier save."""
        if not self._recomputes:
            self._session.stop_worker()
            self._session.start_worker(self._app)
        elif self._is_deleting:
            self._has_later_save = True
        else:
            self._give_up()
            self._agreed_risks.clear()
            self._has_later_save = self.is_recomputing = False
            self._candidate = self._session.start_linked(self._app, role)
            self._role = role

    def on_request(self, request: ChildRequest) -> None:
        child = request.child
        if request.kind == "watch":
            self.files.watch(json.loads(request.text), is_complete=child is self._session.worker)
            child.answer("yes")
        elif request.kind == "reload":
            child.answer("yes")
            if child is self._session.worker:
                self.load("save")
        elif request.kind == "ask" and child is self._session.worker:
            self._ask_for_worker(request)
        elif child is self._candidate:
            self._serve_candidate(child, request)
        elif child is self._follower and request.kind == "busy":
            child.stop()
            self._follower = None
        elif child is self._follower:
            self._is_follower_waiting = True
        elif child is self._session.worker and request.kind == "busy" and self._is_watching:
            self._start_alone()
        elif child is self._session.worker:  # A follower whose import took longer than the reset.
            child.answer("yes")

    def on_typed(self, line: str) -> None:
        question = self._question
        self._question = None
        if question is not None:
            agrees = line.lower() in ("y", "yes")
            if agrees:
                self._agreed_risks |= _risks_in(question)
            question.child.answer("yes" if agrees else "no")

    def on_exit(self, child: Child, code: int) -> bool:
        """Return whether the app has ended with this child."""
        session = self._session
        if child is self._follower:
            self._follower = None
            return False
        if child is session.worker:
            session.worker = None
            if self._is_watching:
                self._give_up()
            return self._candidate is None
        if child is not self._candidate:
            return False
        has_failed = code != 0 and not self._is_watching
        self._give_up()
        if self._has_later_save:
            self.load("save")
            return False
        if has_failed and session.worker is not None:
            self._say("the earlier code keeps running, and its state is unchanged")
        return session.worker is None

    def _serve_candidate(self, child: Child, request: ChildRequest) -> None:
        session = self._session
        answer: Answer = "yes"
        match request.kind:
            case "ask":
                if self._put_question(request):
                    return
                answer = "nobody"
            case "say":
                self._say(request.text)
            case "done":
                self.is_recomputing = False
                self._say(request.text)
            case "trial":
                self._is_follower_waiting = False
                self._follower = session.start_linked(self._app, "follow")
            case "stop":
                self._is_deleting = True
                session.stop_worker()
            case "busy" if session.worker is not None:
                session.stop_worker()
                self.load(self._role)
                return
            case "start":
                self._unwatched_line = request.text
                self.is_recomputing = bool(request.text)
                if self._follower is None:
                    self._start_alone()
                else:
                    self._start_follower()
            case "run":
                session.worker = child
                self._candidate = None
                self._is_deleting = False
        child.answer(answer)
        if self._has_later_save and not self._is_deleting:  # That code may fail, so this one runs.
            self.load("save")

    def _ask_for_worker(self, request: ChildRequest) -> None:
        """Handle a question about the sinks' rows, which a worker has only once it knows the results."""
        if _risks_in(request) <= self._agreed_risks:
            request.child.answer("yes")
            return
        if self._is_watching:  # Its progress bar would overwrite the question.
            self.is_recomputing = False
            self._give_up()
        # Otherwise a candidate is about to stop this worker.
        if self._candidate is not None or not self._put_question(request):
            request.child.answer("nobody")

    def _put_question(self, request: ChildRequest) -> bool:
        """Show a question to the user. False if there is no terminal."""
        if not self._keyboard.listen():
            return False
        self._question = request
        self._ask(request.text)
        return True

    def _start_follower(self) -> None:
        if self._follower is not None and self._is_follower_waiting:
            self._follower.answer("yes")
        self._session.worker = self._follower
        self._follower = None
        self._is_deleting = False
        self._is_watching = True

    def _start_alone(self) -> None:
        """Stop the candidate, and start a new worker.

        The follower's import has failed, perhaps because the candidate holds a port or a lock.
        """
        self.is_recomputing = False
        self._give_up()
        self._session.stop_worker()
        self._session.worker = self._session.start_linked(self._app, "follow")
        if self._unwatched_line:
            self._say(self._unwatched_line)

    def _give_up(self) -> None:
        """Stop the candidate and the follower, with little patience.

        Neither has anything to save, and a trial may be caught in the user's endless loop.
        """
        for child in self._candidate, self._follower:
            if child is not None:
                child.stop(timeout_s=2)
        self._candidate = self._follower = None
        self._is_deleting = self._is_watching = False
        question = self._question
        self._question = None
        if question is not None and question.child is self._session.worker:
            question.child.answer("nobody")


def _risks_in(question: ChildRequest) -> set[str]:
    return set(question.text.splitlines()[1:-1])
