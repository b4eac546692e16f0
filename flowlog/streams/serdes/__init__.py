"""Serdes: how Python values are encoded in topics, changelogs and stores."""
