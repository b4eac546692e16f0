"""The long work that a worker does on its tasks beside their input; `job` says what a job is."""
