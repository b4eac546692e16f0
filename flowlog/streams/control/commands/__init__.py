"""The commands that change an app; `driver` has their shape. Each may die at any step, and be run again."""
