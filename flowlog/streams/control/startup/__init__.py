"""What a worker does to the app's stored state before it joins its group."""
