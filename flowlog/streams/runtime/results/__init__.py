"""What becomes of a step's records: outputs, failures, drops, and their counts."""
