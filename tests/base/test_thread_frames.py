import gc
import sys
import threading

from flowlog.base.thread_frames import current_frame_of


def test_no_garbage_is_collected_while_the_threads_are_listed(monkeypatch):
    real, seen = sys._current_frames, set()
    monkeypatch.setattr(sys, "_current_frames", lambda: seen.add(gc.isenabled()) or real())
    assert current_frame_of(threading.get_ident()) is not None
    assert (seen, gc.isenabled()) == ({False}, True)
