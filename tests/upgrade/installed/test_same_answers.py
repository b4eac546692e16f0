"""The last release and the tree load the same CSV files and answer the same SQL in the same way.

FLOWLOG_EXAMPLES multiplies the generated inputs. FLOWLOG_CSV_FOLDER adds the files of a folder.
"""

import csv
import json
import os
import random
import re
from collections import defaultdict
from dataclasses import make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

from flowlog.client.topics import NewTopic, create_topic
from tests.frames.logs import cluster_of, declare, write
from tests.sql import asking
from tests.upgrade.releases import LAST, TREE, python

EXAMPLES = int(os.environ.get("FLOWLOG_EXAMPLES", "1"))
RELEASES = LAST, TREE
RUN_ALL = """
import contextlib, io, json, sys
from flowlog.cli.main import main

results = []
for arguments in json.load(sys.stdin):
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in "12")
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main(arguments)
    results.append([int(code), *(one.buffer.getvalue().decode() for one in (out, err))])
print(json.dumps(results))
"""
ASK_ALL = """
import json, runpy, sys
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError

answers = []
with runpy.run_path(sys.argv[1])["asking"](Cluster(ClientSettings(sys.argv[2], {}))) as ask:
    for text in json.load(sys.stdin):
        try:
            answers.append(repr(ask(text)))
        except FlowlogError as error:
            assert error.code == "SQL_ERROR", error
            answers.append(None)
print(json.dumps(answers))
"""


def run_all(release, broker, commands, folder):
    """The exit code, the output and the messages of each command, from one process."""
    commands = [["-b", broker.bootstrap, *one] for one in commands]
    return json.loads(python(release, "-c", RUN_ALL, input=json.dumps(commands), cwd=folder))


def moment(rng):
    return datetime(2001, 1, 1) + timedelta(seconds=rng.randrange(25 * 365 * 86_400))


def spelled(form):
    return lambda rng: re.sub(r"~0?", "", moment(rng).strftime(form))


TIMES = {
    name: spelled(form)
    for name, form in {
        "iso_day": "%Y-%m-%d",
        "iso_local": "%Y-%m-%dT%H:%M:%S",
        "iso_utc": "%Y-%m-%d %H:%M:%SZ",
        "us_day": "~%m/~%d/%Y",
        "us_local": "~%m/~%d/%Y ~%I:%M %p",
        "de_day": "%d.%m.%Y",
        "de_local": "%d.%m.%Y %H:%M:%S",
        "named_day": "%d %b %Y",
        "shelf": "%m-%d-%y",
        "took": "~%H:%M:%S",
        "minutes": "%H:%M",
    }.items()
}
CELLS = TIMES | {
    "word": lambda rng: rng.choice(["Ada", "Köln", "a,b", 'say "x"', "Nan", "3 apples"]),
    "count": lambda rng: str(rng.randrange(-5, 999)),
    "price": lambda rng: f"{rng.random() * 99:.2f}",
    "grouped": lambda rng: f"{rng.random() * 10**6:,.2f}",
    "comma": lambda rng: f"{rng.randrange(9)},{rng.randrange(9)}",
    "loose": lambda rng: rng.choice([".05", "+1.5", "1e5", "nan", "7"]),
    "zip": lambda rng: f"0{rng.randrange(10**4):04}",
    "paid": lambda rng: rng.choice(["true", "FALSE"]),
}


def generated_csv(rng, path):
    """Returns the cells of its column `code`, which a declared topic has as `str`."""
    kinds = rng.choices(list(CELLS), k=rng.randint(2, 4))
    names = ["code", *(f"{kind}{at}" for at, kind in enumerate(kinds[1:]))]
    rows = [
        [rng.choice(["", "NA"]) if rng.random() < 0.05 else CELLS[kind](rng) for kind in kinds]
        for _ in range(rng.choice([3, 20, 150]))
    ]
    header = rng.choice(["plain"] * 5 + ["years", "repeated"])
    if header != "plain":
        names += ["2019", "2020"] if header == "years" else ["n", "n"]
        rows = [[*row, str(rng.randrange(99)), "7"] for row in rows]
    with path.open("w", newline="") as file:
        csv.writer(file, delimiter=rng.choice(",,;\t")).writerows([names, *rows])
    return [row[0] for row in rows if "".join(row)]


def test_csv_files_give_the_same_records(flowlog_broker, tmp_path):
    rng, cluster = random.Random(1), cluster_of(flowlog_broker)
    for topic in "plain-rows", "declared-rows":
        create_topic(cluster, NewTopic(topic, 1))
    declare(cluster, "declared-rows", app="rows", value=make_dataclass("Row", [("code", str)]))
    files = []
    for number in range(30 * EXAMPLES):
        codes = generated_csv(rng, path := tmp_path / f"{number}.csv")
        files.append((path, "declared-rows", codes) if number % 3 else (path, "plain-rows", None))
    if folder := os.environ.get("FLOWLOG_CSV_FOLDER"):
        files += [(path, "plain-rows", None) for path in sorted(Path(folder).rglob("*.csv"))]
    results = {}
    for release in RELEASES:
        commands = [
            ["produce", topic, str(path), "--format", "csv", "-k", f"{release}/{number}"]
            for number, (path, topic, _) in enumerate(files)
        ]
        results[release] = run_all(release, flowlog_broker, commands, tmp_path)
    commands = [
        ["consume", topic, "-e", "-f", "%k %v"] for topic in ("plain-rows", "declared-rows")
    ]
    records = defaultdict(list)
    for _, out, _ in run_all(TREE, flowlog_broker, commands, tmp_path):
        for key, _, value in (line.partition(" ") for line in out.split("\n")[:-1]):
            records[key].append(
                json.loads(value, parse_float=Decimal, parse_constant=lambda x: [x])
            )

    loaded = [number for number, (code, _, _) in enumerate(results[TREE]) if not code]
    print(len(files), "files,", len(loaded), "loaded")
    print(*(error for code, _, error in results[TREE] if code), sep="")
    assert len(loaded) > 0.8 * len(files)
    for number in loaded:
        if codes := files[number][2]:
            assert [row["code"] for row in records[f"{TREE}/{number}"]] == codes
    for number, (path, _, _) in enumerate(files):
        old, new = ((results[x][number][0], records[f"{x}/{number}"]) for x in RELEASES)
        assert new == old, path


FIELDS = {
    **{name: (str, make) for name, make in TIMES.items()},
    "day_or_local": (str, lambda rng: rng.choice([TIMES["iso_day"], TIMES["iso_local"]])(rng)),
    "word": (str, CELLS["word"]),
    "n": (int, lambda rng: rng.randrange(99)),
    "ratio": (float, lambda rng: rng.randrange(99) / 4),
    "due": (date, TIMES["iso_day"]),
    "seen": (datetime, TIMES["iso_utc"]),
    "opens": (time, spelled("%H:%M:%S")),
    "total": (Decimal, lambda rng: str(rng.randrange(999) / 4)),
    "id": (UUID, lambda rng: str(UUID(int=rng.getrandbits(128)))),
    "span": (timedelta, lambda rng: f"PT{rng.randrange(1, 999)}S"),
}
OF_TEXT = [
    "select count(*) r from {t} where {f}::varchar like '{start}%'",
    "select count(*) r from {t} where cast({f} as text) = '{text}'",
    "select try_cast({f} as interval)::varchar r from {t} order by _offset",
    "select {f}::varchar r from {t} order by _offset",
    "select {f} || '!' r from {t} order by _offset",
    "select concat(x, '!') r from (select {f} x, _offset from {t}) order by _offset",
    "select string_agg({f}, ';' order by _offset) r from {t}",
    "select max(length({f})) r from {t}",
    "select count(*) r from {t} where {f} like '{start}%'",
    "select split_part({f}, '/', 1) r from {t} order by _offset",
    "select count(try_strptime({f}, '%m/%d/%Y')) r from {t}",
]
"""They are written for the stored text."""
OF_VALUES = [
    "select {f} r from {t} order by _offset",
    "select min({f}) a, max({f}) b from {t}",
    "select _offset r from {t} order by {f}, _offset",
    "select count(*) r from {t} where {f} = '{text}'",
    "select count(*) r from {t} where {f} > '2015-01-01'",
    "select count(distinct {f}) r from {t}",
    "select max(year({f})) r from {t}",
    "select count(try_cast({f} as date)) r from {t}",
    "select sum(try_cast({f} as double)) r from {t}",
    "select coalesce({f}, '{text}') r from {t} order by _offset",
    "select count(*) r from {t} where {f}::varchar like '201%'",
    "select left({f}::varchar, 7) r from {t} order by _offset",
    "select {f}::varchar r from {t} order by {f}, _offset",
]


def test_statements_give_the_same_answers(flowlog_broker, tmp_path):
    rng, cluster = random.Random(1), cluster_of(flowlog_broker)
    rows = [{name: make(rng) for name, (_, make) in FIELDS.items()} for _ in range(20)]
    for topic in "plain", "declared":
        create_topic(cluster, NewTopic(topic, 1))
        write(flowlog_broker, topic, [*rows, dict.fromkeys(FIELDS)])
    hints = [(name, hint | None) for name, (hint, _) in FIELDS.items()]
    declare(cluster, "declared", app="answers", value=make_dataclass("Row", hints))
    cases = [
        (t, f, form) for t in ("plain", "declared") for f in FIELDS for form in OF_TEXT + OF_VALUES
    ]
    cases = [
        ("plain", "us_day", OF_TEXT[0]),
        ("plain", "took", OF_TEXT[2]),
        ("plain", "day_or_local", OF_TEXT[1]),
        *rng.sample(cases, min(len(cases), 20 * EXAMPLES)),
    ]
    texts = [
        form.format(t=topic, f=name, text=rows[0][name], start=str(rows[0][name])[:3])
        for topic, name, form in cases
    ]
    arguments = "-c", ASK_ALL, asking.__file__, flowlog_broker.bootstrap
    results = [
        json.loads(python(release, *arguments, input=json.dumps(texts), cwd=tmp_path))
        for release in RELEASES
    ]
    old, new = (dict(zip(texts, answers, strict=True)) for answers in results)
    assert sum(map(bool, new.values())) > len(texts) / 2
    assert new == old
