"""A module that a step imports only when it is called."""

STAMP = 3
UNUSED = 4  # unrelated


def postage(cents):
    return cents + STAMP * 2


def unused():
    return 5  # unrelated
