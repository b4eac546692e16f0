"""Runs pytest with the plugins of this folder, on test files that a test has written."""

import os
import subprocess
import sys

PLUGINS = "failures", "isolation", "parallel", "turns"


def run_pytest(folder, *arguments, conftest="", **files):
    plugins = [f"tests.suite.{name}" for name in PLUGINS]
    files["conftest"] = f"import pytest\npytest_plugins = {plugins}\n{conftest}"
    for name, text in files.items():
        (folder / f"{name}.py").write_text(text)
    command = [sys.executable, "-B", "-m", "pytest", "--disable-plugin-autoload", "-rA", *arguments]
    command.append(f"--basetemp={folder / 'temporary'}")
    variables = os.environ | {"XDG_CACHE_HOME": str(folder / "cache")}
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
