"""Questions about a graph or a compiled app. Nothing here changes either."""
