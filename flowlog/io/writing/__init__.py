"""What the sinks share: turning a sink's keys and values into columns."""
