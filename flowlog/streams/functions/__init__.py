"""A user's function: its form, the parameters that it may ask for, and how it is called."""
