"""Text as Windows, editors and spreadsheets save it."""

import gzip
import os
import sys
from types import SimpleNamespace
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.data_paths import data_path
from flowlog.base.text_files import BINARY, read_lines, read_text, user_path
from flowlog.errors import ConfigError, FlowlogError

ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


def piped(*chunks):
    """Standard input that delivers these chunks."""
    left = iter(chunks)
    buffer = SimpleNamespace(read1=lambda _size: next(left, b""))
    return mock.patch.object(sys, "stdin", SimpleNamespace(buffer=buffer))


def lines_of(*chunks, **options):
    with piped(*chunks):
        return [line for _number, line in read_lines("-", **options)]


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_every_unicode_form_and_line_end_gives_the_same_text(tmp_path, encoding, mark):
    path = tmp_path / "names.txt"
    for names in (["Ada", "Zoë 🙂"], ["Привет", "мир"], ["上海", "東京"], ["a", "b"]):
        for end in ("\n", "\r\n", "\r"):
            for last in ("", end, end * 2):
                path.write_bytes((mark + end.join(names) + last).encode(encoding))
                assert list(read_lines(path)) == [(1, names[0].encode()), (2, names[1].encode())]
                assert read_text(path) == "\n".join(names) + last.replace(end, "\n")


@given(
    st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\0\r\n\ufeff")), max_size=5),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.sampled_from(ENCODINGS),
    st.integers(1, 9),
)
def test_lines_do_not_depend_on_how_a_pipe_cuts_them(lines, end, encoding, size):
    data = ("\ufeff" + "".join(line + end for line in lines)).encode(encoding)
    chunks = [data[at : at + size] for at in range(0, len(data), size)]
    assert lines_of(*chunks, keep_blank=True) == [line.encode() for line in lines]


@pytest.mark.parametrize("data", [b"a\n", b"a\r", b"a\r\n", "\ufeffa\n".encode("utf-16-le")])
def test_a_line_on_a_pipe_is_yielded_without_waiting_for_more(data):
    read_end, write_end = os.pipe()
    os.write(write_end, data)
    with os.fdopen(read_end) as stdin, os.fdopen(write_end), mock.patch.object(sys, "stdin", stdin):
        assert next(read_lines("-")) == (1, b"a")


def test_blank_lines_are_skipped_but_counted():
    with piped(b"\na\n \t\r\n\nb\n\n"):
        assert list(read_lines("-")) == [(2, b"a"), (5, b"b")]


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        pytest.param(b"a\nb\rc\r\n", [b"a", b"b\rc"], id="CR within a line"),
        pytest.param(b"a\r\r\nb\r\r\n", [b"a", b"b"], id="CRLF converted twice"),
        pytest.param("\ufeffa\n\ufeffb\n".encode(), [b"a", b"b"], id="joined files"),
        pytest.param("a\u2028b\x0c\x85\n".encode(), ["a\u2028b\x0c\x85".encode()], id="separators"),
        pytest.param(b"k\0v\nkey\0value\n", [b"k\0v", b"key\0value"], id="zero bytes"),
        pytest.param(b"", [], id="empty"),
    ],
)
def test_only_line_ends_and_marks_are_removed(data, lines):
    assert lines_of(data) == lines


def test_binary_lines_keep_their_bytes():
    data = b"\xff\xfea\0\rb\n\xef\xbb\xbf\xe9\r\n"
    assert lines_of(data, encoding=BINARY) == [b"\xff\xfea\0\rb", b"\xef\xbb\xbf\xe9"]


def test_invalid_bytes_can_be_kept_while_text_is_still_converted():
    assert lines_of(b"\x80\ra\r\nb\n", keep_invalid=True) == [b"\x80\ra", b"b"]
    assert lines_of(b"a\nb\xc3", b"\nc\r\xe9", keep_invalid=True) == [b"a", b"b\xc3", b"c\r\xe9"]
    for encoding in ENCODINGS:
        data = "\ufeffZoë\rAda\r".encode(encoding)
        assert lines_of(data, keep_invalid=True) == ["Zoë".encode(), b"Ada"]


def test_another_encoding_is_refused_at_its_line_unless_it_is_named(tmp_path):
    path = tmp_path / "names.txt"
    path.write_bytes("Ada\r\nZoë €\r\n".encode("cp1252"))
    lines = read_lines(path)
    assert next(lines) == (1, b"Ada")
    for read in (lambda: next(lines), lambda: read_text(path)):
        with pytest.raises(FlowlogError, match=r"names.txt, line 2: not UTF-8 \(byte 0xeb\)"):
            read()
    assert read_text(path, encoding="windows-1252") == "Ada\nZoë €\n"
    for name in ("klingon", "base64"):
        with pytest.raises(ConfigError, match="not an encoding"):
            read_text(path, encoding=name)


def test_a_cut_off_character_and_an_archive_are_refused():
    with pytest.raises(FlowlogError, match="line 2: not UTF-16"):
        lines_of("a\nb".encode("utf-16")[:-1])
    with pytest.raises(FlowlogError, match="is a gzip file"):
        lines_of(gzip.compress(b"a\n"))


def test_endless_input_is_refused_at_the_limit():
    with pytest.raises(FlowlogError, match="line 1: longer than the limit of 33,554,432 bytes"):
        next(read_lines("/dev/zero"))
    with pytest.raises(FlowlogError, match="larger than the limit of 67,108,864 bytes"):
        read_text("/dev/zero")
    assert lines_of(b"abc\n", max_bytes=3) == [b"abc"]
    with pytest.raises(FlowlogError, match="line 2: longer"):
        lines_of(b"abc\nab", b"cd\n", max_bytes=3)


def test_a_tilde_is_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "a.txt").write_text("a")
    assert read_text("~/a.txt") == "a"
    assert user_path("~") == tmp_path
    assert str(user_path("~$book.txt")) == "~$book.txt"
    with pytest.raises(ConfigError, match="empty"):
        user_path("")


def test_data_in_a_folder_named_tilde_stays_in_use(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "~/old").mkdir(parents=True)
    assert data_path("~/old").absolute() == tmp_path / "~/old"
    assert data_path("~/new") == tmp_path / "home/new"
