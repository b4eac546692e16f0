"""The bundled demo: a month of real flights, the app that counts them, and its terminal view.

`flight_data` has the data and `flights` the app. `view` replays the data at a visible speed and
`screen` draws the results. `answers` collects them and checks them against a batch computation.
"""
