"""Checks of a negative control: a test that plants a bug or a fault, and expects it to be found.

Under load, or with fixed examples, it may not show. A numbered turn excuses that and nothing else,
so make a test's other checks first. A release excuses nothing.
"""

from contextlib import contextmanager


class NotShownError(Exception):
    """A planted bug or fault did no harm that was noticed."""


def expect_shown(is_shown, findings):
    if not is_shown:
        raise NotShownError(f"the planted bug did not show; found: {findings}")


@contextmanager
def shown_by(*errors):
    """Expect the block to raise one of these errors."""
    try:
        yield
    except errors:
        return
    raise NotShownError("the planted bug did not show")
