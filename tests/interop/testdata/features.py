"""The databases, the client and the Python peer of TestSpeedOfFeatures.

    features.py make LAYOUT DIR                  writes DIR/Data.fs and DIR/blobs
    features.py WORK LAYOUT TARGET DIR PID...    runs a function of WORKS, and prints the CPU seconds of the processes PID

LAYOUT is the JSON of the Go type layout. TARGET is zeo:HOST:PORT for ZEO's client, tls:HOST:PORT for the same with
the PEM file $FEATURES_CERTIFICATE, supplied:HOST:PORT for the supplied client, or file:DIR.
DIR is an empty directory. PID 0 is this process.
"""

import json
import os
import random
import ssl
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ZODB.blob import BushyLayout
from ZODB.Connection import TransactionMetaData
from ZODB.FileStorage import FileStorage
from ZODB.serialize import referencesf
from ZODB.utils import maxtid, p64, z64

BLOB = b"\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
MAPPING = b"\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03}X\x04\0\0\0data}X\x01\0\0\0v%bss."
COUNTER = b"\x80\x03cBTrees.Length\nLength\n.\x80\x03J%b."


def referencing(oids: list[bytes]) -> bytes:
    return MAPPING % (b"](" + b"".join(b"C\x08%bQ" % oid for oid in oids) + b"e")


@dataclass
class Layout:
    objects: int
    revisions: int
    per_transaction: int
    record_bytes: int
    blob_bytes: int
    scattered: bool
    deleted: bool
    first_tid: int
    tid_step: int

    def oids(self) -> list[bytes]:
        step = 2654435761 if self.scattered else 1
        return [p64(i * step % 2**32) for i in range(1, self.objects + 1)]

    def tid(self, transaction: int) -> bytes:
        return p64(self.first_tid + transaction * self.tid_step)

    def transactions(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yields the oids and records of each transaction. The first has the root, which leads to all objects."""
        oids = self.oids()
        if self.deleted:
            container = p64(self.objects + 1)
            yield [(z64, referencing([container])), (container, referencing(oids))]
        else:
            yield [(z64, referencing(oids))]
        source = random.Random(1)
        for _ in range(self.revisions):
            for start in range(0, len(oids), self.per_transaction):
                yield [(oid, self.record(source)) for oid in oids[start : start + self.per_transaction]]
        if self.deleted:
            yield [(z64, referencing([]))]

    def record(self, source: random.Random) -> bytes:
        if self.blob_bytes:
            return BLOB
        text = source.randbytes(self.record_bytes // 2).hex().encode()
        return MAPPING % (b"X" + struct.pack("<I", len(text)) + text)

    def write_blob(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(random.randbytes(self.blob_bytes))


def open_file(directory: Path, read_only: bool = False) -> FileStorage:
    return FileStorage(str(directory / "Data.fs"), blob_dir=str(directory / "blobs"), read_only=read_only)


def make(layout: Layout, directory: Path) -> None:
    """Writes the file format directly, because commits would take longer than the benchmark."""
    open_file(directory).close()
    latest: dict[bytes, int] = {}
    with open(directory / "Data.fs", "ab") as file:
        for number, records in enumerate(layout.transactions()):
            tid = layout.tid(number)
            start = file.tell()
            body = bytearray()
            for oid, data in records:
                header = struct.pack(">8s8sQQHQ", oid, tid, latest.get(oid, 0), start, 0, len(data))
                latest[oid] = start + 23 + len(body)
                body += header + data
                if data == BLOB:
                    layout.write_blob(directory / "blobs" / BushyLayout().getBlobFilePath(oid, tid))
            length = 23 + len(body)
            file.write(struct.pack(">8sQcHHH", tid, length, b" ", 0, 0, 0) + body + p64(length))
    (directory / "Data.fs.index").unlink()
    open_file(directory).close()


@dataclass
class Run:
    """A run is the argument of a work, which times one block."""

    storage: Any
    layout: Layout
    scratch: Path
    pids: list[int]

    def cpu(self) -> float:
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)  # the id that clock_getcpuclockid returns

    @contextmanager
    def timed(self) -> Iterator[None]:
        before = self.cpu()
        yield
        print(self.cpu() - before)

    @contextmanager
    def transaction(self) -> Iterator[TransactionMetaData]:
        meta = TransactionMetaData()
        self.storage.tpc_begin(meta)
        yield meta
        self.storage.tpc_vote(meta)
        self.storage.tpc_finish(meta)


def load(run: Run) -> None:
    oids = run.layout.oids()
    with run.timed():
        for oid in oids:
            assert run.storage.loadBefore(oid, maxtid)


def load_oldest(run: Run) -> None:
    with run.timed():
        for _ in range(10):
            assert run.storage.loadSerial(p64(1), run.layout.tid(1))


def history(run: Run) -> None:
    with run.timed():
        assert len(run.storage.history(p64(1), run.layout.revisions)) == run.layout.revisions


def iterate(run: Run) -> None:
    with run.timed():
        records = sum(1 for transaction in run.storage.iterator() for _ in transaction)
    assert records == 1 + run.layout.objects * run.layout.revisions


def current_records(run: Run) -> None:
    with run.timed():
        following = run.storage.record_iternext()[3]
        while following is not None:
            following = run.storage.record_iternext(following)[3]


def undo_log(run: Run) -> None:
    with run.timed():
        assert run.storage.undoLog(0, run.layout.objects * run.layout.revisions)


def undo(run: Run) -> None:
    last = run.storage.undoLog(0, 1)[0]["id"]
    with run.timed(), run.transaction() as meta:
        run.storage.undo(last, meta)


def commit(run: Run) -> None:
    """Commits the layout to an empty database."""
    transactions = list(run.layout.transactions())
    uploads = []
    if run.layout.blob_bytes:
        uploads = [run.scratch / f"upload{i}" for i in range(run.layout.objects * run.layout.revisions)]
    for upload in uploads:
        run.layout.write_blob(upload)
    serials: dict[bytes, bytes] = {}
    with run.timed():
        for records in transactions:
            with run.transaction() as meta:
                for oid, data in records:
                    if data == BLOB:
                        run.storage.storeBlob(oid, serials.get(oid, z64), data, str(uploads.pop()), "", meta)
                    else:
                        run.storage.store(oid, serials.get(oid, z64), data, "", meta)
            tid = run.storage.lastTransaction()
            serials.update((oid, tid) for oid, _ in records)


def merge(run: Run) -> None:
    """Commits changes of a counter that all conflict, and that the server resolves."""
    oid = run.storage.new_oid()
    with run.transaction() as meta:
        run.storage.store(oid, z64, COUNTER % struct.pack("<i", 0), "", meta)
    read = written = run.storage.lastTransaction()
    with run.timed():
        for i in range(run.layout.revisions):
            with run.transaction() as meta:
                run.storage.store(oid, read, COUNTER % struct.pack("<i", i + 1), "", meta)
            read, written = written, run.storage.lastTransaction()


def download(run: Run) -> None:
    blobs = [(oid, run.storage.loadBefore(oid, maxtid)[1]) for oid in run.layout.oids()]
    with run.timed():
        for oid, tid in blobs:
            with open(run.storage.loadBlob(oid, tid), "rb") as file:
                assert len(file.read()) == run.layout.blob_bytes


def pack(run: Run) -> None:
    with run.timed():
        run.storage.pack(time.time(), referencesf)


def copy(run: Run) -> None:
    with run.timed():
        destination = open_file(run.scratch)
        destination.copyTransactionsFrom(run.storage)
        destination.close()


WORKS: dict[str, Callable[[Run], None]] = {
    work.__name__: work
    for work in (load, load_oldest, history, iterate, current_records, undo_log, undo, commit, merge, download, pack, copy)
}


def tls_context() -> ssl.SSLContext:
    certificate = os.environ["FEATURES_CERTIFICATE"]
    context = ssl.create_default_context(cafile=certificate)
    context.load_cert_chain(certificate)
    context.check_hostname = False
    return context


def open_target(target: str, scratch: Path) -> Any:
    kind, place = target.split(":", 1)
    if kind == "file":
        return open_file(Path(place))
    if kind == "supplied":
        from zeoraid.client import ClientStorage
    else:
        from ZEO.ClientStorage import ClientStorage
    host, port = place.split(":")
    options: dict[str, Any] = {"ssl": tls_context()} if kind == "tls" else {}
    return ClientStorage((host, int(port)), wait_timeout=60, blob_dir=str(scratch / "cache"), **options)


def main(work: str, layout_json: str, target: str, scratch: str = "", *pids: str) -> None:
    layout = Layout(**json.loads(layout_json))
    if work == "make":
        make(layout, Path(target))
        return
    storage = open_target(target, Path(scratch))
    WORKS[work](Run(storage, layout, Path(scratch), [int(pid) for pid in pids]))
    storage.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
