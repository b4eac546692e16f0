"""An installed package, whose app has annotations that releases up to 0.5.0 did not read."""
