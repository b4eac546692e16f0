"""What one more day's file costs `flowlog run --data`, in a folder with a month of flights and with a year.

    python -m benchmarks.run_daily

The app is that of `benchmarks.run_once`, with totals by carrier in SQLite. Runs on the two folders take turns.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from datetime import date
from pathlib import Path

from benchmarks.run_once import APP, csv_text, run
from flowlog.demo.flight_data import flights_of_2013
from flowlog.demo.flights import Flight

TOTALS = """
totals = app.table(departures, name="totals", by=lambda flight: flight.carrier, agg=agg)
totals.to(fl.io.sql("sqlite:///flights.db", table="totals"))
"""


def deliver(folder: Path, day: date, flights: Sequence[Flight]) -> None:
    (folder / "flights").mkdir(parents=True, exist_ok=True)
    (folder / "flights" / f"{day}.csv").write_text(csv_text(flights))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--days", type=int, default=5, help="how many files are added, one in each run"
    )
    count = parser.parse_args().days
    by_day = defaultdict[date, list[Flight]](list)
    for flight in flights_of_2013():
        by_day[flight.scheduled.date()].append(flight)
    days, cpu_s = sorted(by_day), defaultdict[str, list[float]](list)
    with tempfile.TemporaryDirectory() as root:
        folders = {"month": Path(root, "month"), "year": Path(root, "year")}
        for name, earlier in ("month", days[-30 - count : -count]), ("year", days[:-count]):
            for day in earlier:
                deliver(folders[name], day, by_day[day])
            first = run(folders[name], "--data", "data", app=APP + TOTALS)
            print(
                f"{name}: {first['read']['flights']:,} records at first, {first['cpu_s']:.1f} CPU s"
            )
        for day in days[-count:]:
            for name, folder in folders.items():
                deliver(folder, day, by_day[day])
                result = run(folder, "--data", "data", app=APP + TOTALS)
                assert (result["read"], result["recomputed"]) == ({"flights": len(by_day[day])}, "")
                cpu_s[name].append(result["cpu_s"])
    for name, found in cpu_s.items():
        print(f"{name}: one more day takes {', '.join(f'{one:.2f}' for one in found)} CPU s")
    print(
        f"ratio of the medians: {statistics.median(cpu_s['year']) / statistics.median(cpu_s['month']):.2f}"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
