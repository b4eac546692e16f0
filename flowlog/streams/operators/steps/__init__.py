"""Steps that call a user's function with state, timers or a frame, and the clock of a cron."""
