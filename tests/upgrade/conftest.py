"""These tests need the released commits, which `scripts/upgrade-test` installs."""

import os

collect_ignore_glob = [] if os.environ.get("FLOWLOG_RELEASES") else ["test_*.py"]
