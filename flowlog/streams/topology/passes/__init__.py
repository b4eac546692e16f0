"""The compiler's passes. `compile.PASSES` gives their order."""
