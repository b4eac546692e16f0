"""Compares an app's code with its stored state, offsets, input and topics."""
