"""Decides from the checks' findings what new code needs, and what a rebuild would do. Nothing changes."""
