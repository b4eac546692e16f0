"""What an app and its workers are doing, as the command line and the console read it."""
