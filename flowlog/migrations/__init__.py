"""The numbered steps that convert what earlier releases have stored into today's forms.

A module's name says what it converts, and its number gives the order. A step works on plain data, and gets
what it needs as arguments. It imports nothing of the broker or the stream processor, so it stays the same
when they change. It may be killed at any point, and run again.
"""
