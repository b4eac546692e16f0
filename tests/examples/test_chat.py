"""The chat example against its service with a limited rate, on loopback."""

import itertools
import threading

import pytest

from .test_small_examples import load

pytestmark = pytest.mark.thorough


@pytest.fixture
def service(monkeypatch):
    # Pauses take no time in a test, so each request moves the service's clock instead.
    times_s = itertools.count(step=0.125)
    with load("chat/reply_service").ReplyService(0, clock=lambda: next(times_s)) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        monkeypatch.setenv("REPLY_URL", f"http://127.0.0.1:{server.server_port}")
        yield server
        server.shutdown()
        thread.join()


def test_each_chat_is_answered_in_order_although_the_service_refuses_requests(service):
    chat = load("chat/chat")
    with chat.app.test(partitions=2) as t:
        with t.backlog():
            for user in ("ada", "bob", "eve"):
                t.send(chat.messages, "hello", key=user)
                t.send(chat.messages, f"I am {user}", key=user)
        replies = t.read("replies")
        assert t.dead_letters() == []
    assert service.refused_count > 0
    for user in ("ada", "bob", "eve"):
        texts = [reply.value for reply in replies if reply.key == user]
        assert texts == ["you said: hello", f"you said: hello, I am {user}"]


def test_a_history_omits_a_failed_message_survives_a_restart_and_ends_after_an_hour(service):
    chat = load("chat/chat")
    with chat.app.test() as t:
        t.send(chat.messages, "hello", key="ada")
        t.send(chat.messages, "too long " * 200, key="ada")
        t.restart(wipe_state=True)
        t.send(chat.messages, "bye", key="ada")
        t.advance("61m")
        t.send(chat.messages, "I am back", key="ada")
        texts = [reply.value for reply in t.read("replies")]
        assert texts == ["you said: hello", "you said: hello, bye", "you said: I am back"]
        assert len(t.dead_letters()) == 1
