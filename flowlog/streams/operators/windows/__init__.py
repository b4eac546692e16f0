"""Tables with one row for each key and window. `window_choice` picks among them."""
