"""Opens an archive or a file as the past of a live database."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import ZODB
from ZODB.FileStorage import FileStorage
from ZODB.POSException import StorageError
from ZODB.serialize import referencesf
from ZODB.utils import load_current

from .. import program
from ._history import Database
from ._text import Refused


@contextmanager
def open_source(options: argparse.Namespace, live: list[Database]) -> Iterator[Database]:
    """Yield the live database to which options.source belongs, with that source as its past."""
    with ExitStack() as stack:
        file, blobs = options.source, options.blob_dir
        if blobs and not os.path.isdir(blobs):
            raise Refused(f"{blobs} is not a directory")
        if not os.path.isfile(file):
            scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="zeoraid-scratch-", dir=options.scratch_dir))
            file, blobs = os.path.join(scratch, "Data.fs"), os.path.join(scratch, "blobs")
            download(options, file, blobs)
        try:
            source = stack.enter_context(closing(FileStorage(file, read_only=True, blob_dir=blobs)))
        except StorageError as error:
            raise Refused(f"{file} is not a database file: {error}") from None
        for database in live:
            db = database.live.db()
            # A wrapper that compresses records must also read those of the source.
            storage = type(db.storage)(source) if type(db.storage).__module__ == "zc.zlibstorage" else source
            if any(has_revision(storage, db.storage, oid) for oid in steady_objects(database)):
                past = stack.enter_context(closing(ZODB.DB(storage, database_name=db.database_name)))
                past.classFactory = db.classFactory
                past.pool.clear()  # its first connection has the default factory
                yield Database(database.live, past, database.mounts)
                return
        raise Refused(f"{options.source} is not a backup of one of this Zope's databases")


def steady_objects(database: Database) -> Iterator[bytes]:
    """Yield the objects at the top of a database, of which some rarely change."""
    yield bytes(8)
    for oid in database.mounts.values():
        yield oid
        yield from referencesf(load_current(database.live.db().storage, oid)[0])


def has_revision(source: Any, live: Any, oid: bytes) -> bool:
    data, serial = load_current(live, oid)
    try:
        return bool(source.loadSerial(oid, serial) == data)
    except KeyError:
        return False


def download(options: argparse.Namespace, file: str, blobs: str) -> None:
    """Restore an archive with the history that options select, or else with all of it.

    A plain restore starts from the newest base, which lacks what a pack has removed. So this
    restores the state before the first transaction of interest, and continues from there.
    """
    source = [options.source if options.source.startswith("s3://") else os.path.abspath(options.source)]
    source += ["-key-file", options.key_file] if options.key_file else []
    source += ["-run", options.run] if options.run else []
    since = options.tid or options.since
    start = None
    log = [program(), "log", *source, "-json", *(["-since", since.hex()] if since else [])]
    with tempfile.TemporaryFile("w+") as errors:  # they report the interruption too
        with subprocess.Popen(log, stdout=subprocess.PIPE, stderr=errors) as process:
            for entry in map(json.loads, process.stdout or ()):
                if "tid" in entry and not entry.get("packed"):  # a failure has no tid
                    start = int(entry["tid"], 16)
                    process.terminate()
                    break
        if start is None:
            errors.seek(0)
            cause = " ".join(errors.read().replace("zeoraid log: ", "").split())
            raise Refused(cause if process.returncode else f"found no transactions to search in {options.source}")
    print(f"restoring {options.source} to {os.path.dirname(file)}", file=sys.stderr)
    copy = [program(), "copy", *source, file, "-blob-dir", blobs, "-allow-missing-blobs", "-quiet"]
    # Nothing precedes the first transaction of a database. Exit status 1 means missing blobs.
    for steps in ([f"{start - 1:016x}", f"{start:016x}"], [None]):
        for at in steps:
            result = subprocess.run([*copy, *(["-at", at] if at else [])], capture_output=True, text=True, check=False)
            if result.returncode in (0, 1):
                break
        else:
            raise Refused(f"cannot restore {options.source}: {' '.join(result.stderr.split())}")
