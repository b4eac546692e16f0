"""A folder and a bucket behave alike."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest
from crc32c import crc32c

from flowlog.base.object_store import ObjectStoreError
from flowlog.base.object_store.places import open_store
from tests.servers.s3 import BUCKET, S3Server

slow_on_s3 = pytest.mark.parametrize(
    "store",
    ["folder", pytest.param("s3", marks=[pytest.mark.servers, pytest.mark.slow])],
    indirect=True,
)


@pytest.fixture(scope="module")
def server():
    with S3Server() as running:
        yield running


@pytest.fixture(params=["folder", pytest.param("s3", marks=pytest.mark.servers)])
def store(request, tmp_path):
    place, settings = str(tmp_path / "new"), None
    if request.param == "s3":
        place, settings = (
            f"s3://{BUCKET}/{tmp_path.name}",
            request.getfixturevalue("server").settings,
        )
    with closing(open_store(place, settings, fails_fast=True)) as opened:
        yield opened


@slow_on_s3
def test_an_upload_is_verified_and_read_in_ranges(store):
    content = os.urandom(5_000_000)

    def put(path, crc, pread=lambda size, at: content[at : at + size]):
        store.put_verified(path, pread, size_bytes=len(content), crc=crc)

    put("right", crc32c(content))
    for start, size in (0, 1), (77, 4_500_000), (4_999_990, 100), (6_000_000, 1):
        assert store.read_range("right", start, size) == content[start : start + size]
    with pytest.raises(ObjectStoreError):
        put("wrong", crc32c(content) ^ 1)
    with pytest.raises(OSError, match="the disk"):
        put("unread", 0, Mock(side_effect=OSError(errno.EIO, "the disk")))
    with pytest.raises(FileNotFoundError):
        store.read_range("absent", 0, 1)


@pytest.mark.servers
def test_an_upload_is_not_read_back_if_the_server_confirms_its_checksum(server):
    """SeaweedFS does not, so Amazon's header is added to its response."""

    def confirm(response_dict, **_):
        response_dict["headers"]["x-amz-checksum-crc32c"] = "4waSgw=="

    with closing(open_store(f"s3://{BUCKET}/checked", server.settings)) as store:
        store._uploader.meta.events.register("before-parse.s3.PutObject", confirm)
        store.read = Mock(wraps=store.read)
        for content in b"123456789", b"different":
            store.put_verified(
                content.decode(), Mock(return_value=content), size_bytes=9, crc=crc32c(content)
            )
        store.read.assert_called_once_with("different")


@slow_on_s3
def test_only_one_of_several_writers_replaces_a_version(store):
    """SeaweedFS answers a write that meets another one on its key after 2 s or more."""
    version = store.read_versioned("head")
    with ThreadPoolExecutor(4) as pool:
        for turn in range(10):
            contents = [b"%d %d" % (turn, writer) for writer in range(4)]
            results = pool.map(store.replace, ["head"] * 4, contents, [version] * 4)
            (winner,) = (pair for pair in zip(contents, results, strict=True) if pair[1])
            assert store.read_versioned("head") == winner
            version = winner[1]
    store.delete("head")
    assert (store.replace("head", b"late", version), store.read_versioned("head")) == (None, None)


def test_files_are_created_once_listed_moved_and_deleted(store):
    assert (store.sizes(""), store.read_durable("a/one")) == ({}, None)
    assert [store.create("a/one", content) for content in (b"", b"late")] == [True, False]
    assert store.read_durable("a/one") == b""
    upload = store.upload("a/two")
    upload.write(b"12")
    upload.finish()
    store.upload("a/three").abandon()
    assert (store.sizes("a"), store.sizes("a", "t")) == ({"one": 0, "two": 2}, {"two": 2})
    for _ in range(2):
        store.move("a/two", "b/two")
        store.delete("a/one")
    assert (store.sizes("a"), list(store.read("b/two"))) == ({}, [b"12"])
    with pytest.raises(FileNotFoundError):
        list(store.read("a/two"))


def test_a_writer_with_the_lock_needs_no_hard_links(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "not permitted")))
    store = open_store(str(tmp_path))
    with store.locked():
        store.publish("one", b"1")
    assert store.read_durable("one") == b"1"
    with pytest.raises(ObjectStoreError, match="no hard links"):
        store.create("two", b"2")


@pytest.mark.parametrize(("is_private", "modes"), [(True, [0o700, 0o600]), (False, [0o755, 0o644])])
def test_only_the_owner_reads_a_private_folder(tmp_path, is_private, modes, request):
    before = os.umask(0o022)
    request.addfinalizer(lambda: os.umask(before))
    open_store(str(tmp_path / "new"), is_private=is_private).create("one", b"")
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("new", "new/one")] == modes
