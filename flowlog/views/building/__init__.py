"""The third stage: from a rewritten plan to the steps of an app."""
