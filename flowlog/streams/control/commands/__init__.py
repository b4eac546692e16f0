"""The commands that change an app; `driver` runs them. Each may die at any step, and be run again."""
