"""An app with every decorator, for a linter to move its imports; see `test_type_checking_imports`."""
