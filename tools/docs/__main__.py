"""The program behind scripts/docs."""

from __future__ import annotations

import argparse
import sys

from . import links, pages, site


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/docs")
    parser.add_argument("--check", action="store_true", help="fail on stale pages; write none")
    if parser.parse_args().check:
        problems = [f"{name} is stale: run scripts/docs" for name in pages.stale(pages.ROOT)]
    else:
        pages.write(pages.ROOT)
        problems = []
    problems += links.broken(pages.ROOT) + site.navigation_problems(pages.ROOT)
    problems = problems or site.build(pages.ROOT)
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
