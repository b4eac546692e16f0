"""The Django service. It connects to the app, and runs no worker."""
