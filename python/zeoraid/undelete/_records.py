"""Writes the records of deleted objects back, under their original oids.

The records go into a savepoint of the live connection, as those of an import do. The application
can then use the objects, and they are committed or aborted together with its own changes.

Removal changes the objects that it removes: Plone deletes comments, breaks relations and purges
versions. So every object returns to its state before the deletion, unless it was changed after it.
Unchanged objects are written too, or a pack to an earlier time could still remove them.
"""

from __future__ import annotations

import io
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import BinaryIO, cast

import transaction
from ZODB.blob import is_blob_record
from ZODB.interfaces import IBlobStorage
from ZODB.POSException import POSKeyError
from ZODB.serialize import referencesf
from ZODB.utils import get_pickle_metadata

from ._history import Database, following
from ._text import Refused

DESCRIPTION = "zeoraid undelete "  # also that of the Go command
EXPORT_HINT = '"zeoraid export" writes a copy that can be imported under new oids'


def describe(oid: bytes, data: bytes) -> str:
    return f"object {oid.hex()} ({'.'.join(get_pickle_metadata(data))})"


class Records:
    """Compares and restores the records from before the transaction tid, in the current transaction.

    in_use reports whether an oid belongs to the rest of the database, which must not be written.
    """

    def __init__(self, database: Database, tid: bytes, in_use: Callable[[bytes], bool], allow_missing_blobs: bool) -> None:
        self.tid, self.in_use, self.allow_missing_blobs = tid, in_use, allow_missing_blobs
        self.live, self.past = database.live, database.past.storage
        self.seen: set[bytes] = set()
        self.paths: dict[bytes, str] = {}  # of the items, for messages
        self.losses: list[str] = []  # what cannot return
        self.lost_blobs: list[str] = []  # the losses that are blobs

    def old(self, oid: bytes, before: bytes | None = None) -> tuple[bytes, bytes]:
        """Return the data and the serial before the deletion. Both are empty if there was no such object."""
        try:
            data, serial, _ = self.past.loadBefore(oid, before or self.tid) or (b"", b"", None)
        except POSKeyError:
            return b"", b""
        return data, serial

    def current(self, oid: bytes) -> tuple[bytes, bytes]:
        try:
            data, serial = self.live._storage.load(oid)
        except POSKeyError:
            return b"", b""
        return data, serial

    def changed_since(self, oid: bytes) -> bool:
        data, serial = self.current(oid)
        return serial > self.tid and data not in (self.old(oid)[0], self.old(oid, following(self.tid))[0])

    def has_same_origin(self, oid: bytes) -> bool:
        """Report whether the live database proves that an oid still denotes the same object.

        After a pack and a restart, Python's FileStorage can give the oid to a new object.
        """
        _, serial = self.current(oid)
        if serial <= self.tid:
            return serial in (b"", self.old(oid, following(self.tid))[1])
        storage = self.live.db().storage
        if storage.loadBefore(oid, following(self.tid)):
            return True
        description = storage.history(oid, 1000)[-1]["description"]
        return os.fsdecode(description).startswith(DESCRIPTION)

    def restore(self, roots: Iterable[bytes], overwrite: bool = False, count: Callable[[int], None] | None = None) -> None:
        """Restore everything that roots referenced, up to the objects that are in use.

        With overwrite, the caller knows that changes after the deletion have left nothing of value.
        count receives the number of items that have been reached.
        """
        if self.live._savepoint_storage is None:
            self.live._register()  # a savepoint includes only the connections that have joined
            transaction.savepoint(optimistic=True)
        stack = [(oid, "a version") for oid in roots]
        reached = 0
        while stack:
            oid, item = stack.pop()
            item = self.paths.get(oid, item)
            if oid in self.seen:
                continue
            self.seen.add(oid)
            if count and oid in self.paths:
                count(reached := reached + 1)
            data, old_serial = self.old(oid)
            if not data:
                self.losses.append(f"object {oid.hex()} was already missing before the deletion")
                continue
            current, serial = self.current(oid)
            if current and self.in_use(oid):
                continue
            if not self.has_same_origin(oid):
                raise Refused(f"the oid of {describe(oid, data)} may belong to another object now", EXPORT_HINT)
            blob = is_blob_record(data)
            if blob and serial > self.tid:
                continue  # its record does not show whether the contents have changed
            if not overwrite and self.changed_since(oid):
                self.losses.append(f"{describe(oid, data)} was changed after the deletion, and keeps that state")
                continue
            # A missing object accepts any serial. With zero, ZEO would send no invalidation.
            if blob:
                self.store_blob(oid, serial or old_serial, data, old_serial, item)
            else:
                self.live._storage.store(oid, serial or old_serial, data, "", None)
            self.live._cache.invalidate(oid)
            stack.extend((found, item) for found in referencesf(data))

    def open_blob(self, oid: bytes, serial: bytes, item: str) -> BinaryIO:
        for storage in filter(IBlobStorage.providedBy, (self.past, self.live.db().storage)):
            with suppress(POSKeyError):
                return cast(BinaryIO, storage.openCommittedBlobFile(oid, serial))
        if not self.allow_missing_blobs:
            hint = "use another -source or -blob-dir, or add -allow-missing-blobs"
            raise Refused(f"the source lacks the blob of {item} (object {oid.hex()})", hint)
        self.losses.append(f"the blob of {item} (object {oid.hex()}) is lost, and is replaced by an empty file; upload it again")
        self.lost_blobs.append(self.losses[-1])
        return io.BytesIO()

    def store_blob(self, oid: bytes, serial: bytes, data: bytes, old_serial: bytes, item: str) -> None:
        with tempfile.TemporaryDirectory(dir=self.live._storage.temporaryDirectory()) as directory:
            name = os.path.join(directory, "blob")
            with self.open_blob(oid, old_serial, item) as blob, open(name, "wb") as copy:
                shutil.copyfileobj(blob, copy)
            self.live._storage.storeBlob(oid, serial, data, name, "", None)  # moves the file
