"""Loads the native codec from the file that FLOWLOG_TEST_CODEC names, before flowlog can import its own.

`scripts/test-native` puts this folder on PYTHONPATH, so this runs at the start of each Python process.
An import hook would not do, because flowlog's pytest plugin puts its own before all others.
"""

import os
import sys
from importlib.util import module_from_spec, spec_from_file_location

spec = spec_from_file_location("flowlog.records._native", os.environ["FLOWLOG_TEST_CODEC"])
sys.modules[spec.name] = module_from_spec(spec)
