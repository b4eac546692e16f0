"""The types of undeclared data, and the parser that CSV and JSON share."""

from collections import Counter
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowlog.schema import spellings
from flowlog.schema.inference import TypeFinder
from flowlog.schema.text_reading import Conventions, TextReader


def of_cells(texts, **options):
    finder = TypeFinder(Conventions(**options), has_commas=True)
    finder.add_cells(Counter(texts), texts.index)
    return finder


def of_values(*values):
    finder = TypeFinder()
    for at, value in enumerate(values):
        finder.add(value, at)
    return finder


@pytest.mark.parametrize(
    ("cells", "kind"),
    [
        (".05|9.5|+1.5|1e5|-.5E-3|5.|+5|1,234.5|NaN|-inf|NA|", "decimal"),
        ("9/30/16|1/2/16", "date"),
        ("25-MAR-26|2026-03-25", "date"),
        ("2026-03-25|3/25/2026 2:30 PM", "datetime"),
        ("9:30|10:00:01|2:30 pm", "time"),
        ("TRUE|false", "bool"),
        ("Ada|Nan|Bob|Eve|Joe|7", "text"),
        ("1.2.10|1.3.11", "text"),
    ],
)
def test_cells_of_one_kind_raise_no_doubt(cells, kind):
    finder = of_cells(cells.split("|"))
    assert (finder.data_type().kind, list(finder.doubts())) == (kind, [])


@pytest.mark.parametrize(
    ("cells", "value", "option"),
    [
        ("1|2|big", "big", ()),
        ("-|-|-|-|5", "-", ()),
        ("12345|01234", "01234", ()),
        ("1|12345678901234567", "12345678901234567", ()),
        ("$5|$10", "$5", ()),
        ("9:30|10:15", "9:30", ()),
        ("Jan-16|Feb-16", "Jan-16", ("dates", "FORMAT")),
        ("1,2|3,10", "1,2", ("decimal", ",")),
        ("1/2/16|3/4/16", "1/2/16", ("dates", "day-first", "month-first")),
        ("16/09/30", "16/09/30", ("dates", "day-first", "year-first")),
    ],
)
def test_what_looks_like_numbers_or_times_is_text_only_with_a_doubt(cells, value, option):
    finder = of_cells(texts := cells.split("|"))
    [doubt] = finder.doubts()
    assert finder.data_type().kind == "text"
    assert (doubt.value, texts[doubt.place], doubt.option) == (value, value, option)
    for choice in option[1:]:
        told = of_cells(texts, **{option[0]: choice.replace("FORMAT", "%b-%y")})
        assert told.data_type().kind in ("decimal", "date")


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-25T11:00:00+01:00[Europe/Berlin]",
        "2026-03-25 11:00:00.000000000 +0100 CET",
        "2026-03-25 10:00:00+00",
        "20260325T100000Z",
        "Wed, 25 Mar 2026 10:00:00 GMT",
        "Wed Mar 25 10:00:00 UTC 2026",
        "Wed Mar 25 2026 11:00:00 GMT+0100 (Central European Standard Time)",
        "25/Mar/2026:05:00:00 -0500",
        "3/25/2026 10:00:00 AM +00:00",
    ],
)
def test_csv_and_json_take_the_times_that_common_programs_write(text):
    assert list(spellings.date_readings(text).values()) == [datetime(2026, 3, 25, 10, tzinfo=UTC)]
    assert of_cells([text]).data_type() == of_values(text).data_type()
    assert of_values(text).data_type().has_zone


def test_json_gets_the_type_that_holds_its_values_exactly():
    finder = of_values(
        {
            "n": 1,
            "x": 1,
            "d": Decimal("90071992547409.93"),
            "l": [{"p": "9.50"}],
            "m": 1,
            "e": None,
        },
        {"n": 2**60, "x": float("nan"), "d": 2**70, "l": [], "m": [1]},
    )
    found = [(one.type.kind, one.type.scale) for one in finder.data_type().fields]
    assert [kind for kind, _ in found] == ["int", "float", "decimal", "list", "json", "null"]
    assert found[2] == ("decimal", 2)
    assert [one[:3] for one in finder.doubts()] == [(("l", None, "p"), "9.50", 0), (("m",), [1], 1)]


READER = TextReader(Conventions(), lambda _: set())


@pytest.mark.parametrize(
    ("form", "read", "load"),
    [
        (spellings.plain_number(".,", with_three_places=False), READER.number, str),
        (spellings.PLAIN["date"], READER.day, date.fromisoformat),
        (spellings.PLAIN["datetime"], READER.moment, datetime.fromisoformat),
        (spellings.PLAIN["time"], spellings.time_of, time.fromisoformat),
    ],
)
@settings(deadline=None, max_examples=50)
@given(data=st.data())
def test_a_plain_text_means_what_the_parser_reads(form, read, load, data):
    text = data.draw(st.from_regex(form.pattern, fullmatch=True))
    assert load(text.replace(*form.change or ("", ""))) == read(text)
