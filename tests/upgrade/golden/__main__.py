"""Makes an archive with its releases. `scripts/golden-data` runs this."""

import argparse
from contextlib import ExitStack

from tests.upgrade.golden import apps, postgres, project, secured, stopped, tails, targets
from tests.upgrade.golden.archive import ARCHIVES, Archive, kept_files
from tests.upgrade.golden.traces import check_no_trace
from tests.upgrade.releases import FIFTH, FIRST, SEVENTH, THIRD, install

PARTS = {
    "apps": (FIRST, apps.make),
    "secured": (THIRD, secured.make),
    "postgres": (THIRD, postgres.make),
    "stopped": (FIRST, stopped.make),
    "targets": (THIRD, targets.make),
    "tails": (THIRD, tails.make),
    "project": (FIFTH, project.make),
    "withdrawn": (SEVENTH, project.make_withdrawn),
}
"""By name, the first release that has the part, and the function that fills its folder."""
WITH_WORKERS = "apps", "secured", "postgres"
"""An archive of two releases has only these parts."""


def main():
    parser = argparse.ArgumentParser("scripts/golden-data", description=__doc__)
    parser.add_argument("archive", choices=list(map(str, ARCHIVES)))
    parser.add_argument("--part", action="append", choices=PARTS, help="make only this part again")
    options = parser.parse_args()
    archive, homes = Archive.named(options.archive), {}
    for release in archive.first, archive.last:
        install(release)
    with ExitStack() as stack:
        for part, (oldest, make) in PARTS.items():
            is_of_one = archive.first == archive.last
            if not (archive.is_since(oldest) and (is_of_one or part in WITH_WORKERS)):
                continue
            if part in (options.part or PARTS):
                print(f"{archive}: making the part {part}", flush=True)
                homes[part] = stack.enter_context(archive.empty_home(part))
                make(archive, homes[part])
            elif archive.path.exists():
                homes[part] = stack.enter_context(archive.unpacked(part))
        for home in homes.values():
            for path in kept_files(home):
                if path.is_file():
                    check_no_trace(path.read_bytes(), path)
        archive.pack(homes)
    print(f"{archive.path.name}: {archive.path.stat().st_size // 1000} kB")


if __name__ == "__main__":
    main()
