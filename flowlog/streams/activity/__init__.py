"""What an app's workers report, as the command line and the console read it."""
