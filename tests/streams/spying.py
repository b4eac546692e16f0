"""Counts the calls of a method that goes on working."""

from unittest.mock import Mock


def spy(owner, name):
    setattr(owner, name, watched := Mock(wraps=getattr(owner, name)))
    return watched
