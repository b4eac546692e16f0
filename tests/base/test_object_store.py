"""A folder and a bucket behave alike."""

import errno
import os
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from flowlog.base.object_store import ObjectStoreError
from flowlog.base.object_store.places import open_store
from tests.servers.s3 import BUCKET, S3Server


@pytest.fixture(params=["folder", pytest.param("s3", marks=pytest.mark.servers)])
def store(request, tmp_path):
    with ExitStack() as stack:
        place, settings = str(tmp_path / "new"), None
        if request.param == "s3":
            place, settings = f"s3://{BUCKET}/new", stack.enter_context(S3Server()).settings
        yield stack.enter_context(closing(open_store(place, settings)))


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
