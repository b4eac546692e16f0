"""The tests in `installed` install a release. They run only if named, as `scripts/upgrade-test` does."""

collect_ignore = ["installed"]
