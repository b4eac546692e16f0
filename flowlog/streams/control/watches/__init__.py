"""What a running worker keeps an eye on: the app's topics, their compaction and the gaps in its input."""
