"""What the user has declared: steps, topics, connectors and their names."""
