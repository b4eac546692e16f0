"""The third stage of compiling an SQL view: from a rewritten query plan to the steps of an app."""
