"""Write the bytecode that pytest makes of the tests and of flowlog: `python -m tests.precompile`.

pytest rewrites the assertions in both, and caches the result. In a fresh checkout, each of its
processes would do all of that at the same time, which doubles the time to collect the tests.
"""

import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from types import SimpleNamespace

from _pytest.assertion import rewrite  # It has no public way to do this without importing them.

ROOT = Path(__file__).parents[1]


def precompile(source):
    cached = rewrite.get_cache_dir(source) / (source.stem + rewrite.PYC_TAIL)
    if rewrite._read_pyc(source, cached) is None:
        source_hash, code = rewrite._rewrite_test(source, None)
        cached.parent.mkdir(parents=True, exist_ok=True)
        errors = SimpleNamespace(trace=lambda text: print(text, file=sys.stderr))
        rewrite._write_pyc(errors, code, source_hash, cached)


if __name__ == "__main__":
    patterns = "flowlog/**/*.py", "tests/**/test_*.py", "tests/**/conftest.py"
    sources = [path for pattern in patterns for path in ROOT.glob(pattern)]
    with ProcessPoolExecutor() as pool:
        list(pool.map(precompile, sources, chunksize=50))
