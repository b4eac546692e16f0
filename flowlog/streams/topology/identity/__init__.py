"""What stored state depends on, and whether new code still fits it."""
