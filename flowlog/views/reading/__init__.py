"""The first stage: from SQL to a plan. Any clause or argument that is not named here is refused."""
