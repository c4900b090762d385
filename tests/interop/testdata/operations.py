"""Runs operations.txt on an empty database: operations.py CLIENT ADDRESS DIR.

CLIENT is the module with the class ClientStorage. The output is a JSON list with each line of the table and its outcome.
"""

import base64
import datetime
import faulthandler
import importlib
import json
import logging
import os
import pathlib
import re
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from typing import Any

import transaction
import ZODB
from BTrees.Length import Length
from persistent.mapping import PersistentMapping
from persistent.TimeStamp import TimeStamp
from ZEO.Exceptions import ClientDisconnected, ServerException
from ZODB.blob import Blob
from ZODB.Connection import TransactionMetaData
from ZODB.FileStorage import FileStorage
from ZODB.tests.StorageTestBase import zodb_pickle, zodb_unpickle
from ZODB.utils import maxtid, p64, u64, z64
from zope.interface import providedBy
from ZopeUndo.Prefix import Prefix

# The methods that the table need not call, as regular expressions.
LOCAL = [
    # The server or the I/O thread calls these.
    "info|invalidate.*|notify_.*|receiveBlob.*|set_server_addr",
    # These send nothing.
    "getName|new_addr|registerDB|sortKey|temporaryDirectory|tpc_end|tpc_transaction|tryToResolveConflict|read_ahead_stats",
    "cache.*|[gs]et.*(Cache|Pool|Historical|Activity).*|classFactory|connectionDebugInfo|open_then_close.*|.*_record_data",
]

OID_NAMES = "PAGE", "FILE", "GONE", "COUNTER", "NOTE"
OIDS = PAGE, FILE, GONE, COUNTER, NOTE = [p64(n) for n in range(1, 6)]
MISSING = p64(1 << 40)
T1, T2, T3, T4, T5, T6, T7, T8 = (TimeStamp(2020, 1, day, 0, 0, 0).raw() for day in range(1, 9))

Step = Callable[[TransactionMetaData], Any]


def page(text: str) -> bytes:
    return zodb_pickle(PersistentMapping(text=text))


def length(n: int) -> bytes:
    return zodb_pickle(Length(n))


RECORD = page("new")
BLOB_RECORD = b"\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."


def after(tid: bytes) -> bytes:
    return p64(u64(tid) + 1)


def undo_id(tid: bytes) -> bytes:
    return base64.b64encode(tid)


def read(path: str) -> bytes:
    return pathlib.Path(path).read_bytes()


def notes(entries: Iterable[dict[str, Any]]) -> list[Any]:
    return [entry["description"] for entry in entries]


def without_size(entries: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    return [dict(entry, size=None) for entry in entries]


def tids(transactions: Iterable[Any]) -> list[bytes]:
    return [t.tid for t in transactions]


def log(transactions: Iterable[Any]) -> list[Any]:
    """Returns the transactions with the last record of each object, because runzeo writes that of a blob twice."""
    return [
        (t.tid, t.status, t.user, t.description, t.extension, {r.oid: (r.tid, r.data, r.data_txn) for r in t})
        for t in transactions
    ]


def found(specification: Any) -> list[Any]:
    return notes(s.undoInfo(0, 99, specification))


def step(method: Callable[..., Any], *args: Any) -> Step:
    return lambda txn: method(*args, txn)


def store(oid: Any, serial: Any, data: Any = RECORD) -> Step:
    return step(s.store, oid, serial, data, "")


def blob(oid: Any, serial: Any, contents: bytes = b"contents", record: Any = BLOB_RECORD) -> Step:
    with tempfile.NamedTemporaryFile(dir=".", delete=False) as file:
        file.write(contents)
    return step(s.storeBlob, oid, serial, record, file.name, "")


def vote(*steps: Step, tid: Any = None, status: Any = " ", finish: bool = False, **metadata: Any) -> list[bytes]:
    txn = TransactionMetaData(**metadata)
    s.tpc_begin(txn, tid, status)
    try:
        for one in steps:
            one(txn)
        changed = s.tpc_vote(txn)
        if finish:
            s.tpc_finish(txn)
        return sorted(changed or ())
    finally:
        if txn.data(s) is not None:
            s.tpc_abort(txn)


def commit(*steps: Step, **options: Any) -> list[bytes]:
    return vote(*steps, finish=True, **options)


def source_of(tid: bytes) -> FileStorage:
    """Returns a storage with one transaction."""
    source, txn = FileStorage("source.fs"), TransactionMetaData("copier", "copied", {"key": "value"})
    source.tpc_begin(txn, tid)
    source.store(NOTE, z64, page("copied"), "", txn)
    source.tpc_vote(txn)
    source.tpc_finish(txn)
    return source


def edit(**items: Any) -> None:
    with db.transaction() as connection:
        connection.root().update(items)


def upload(contents: bytes) -> None:
    with db.transaction() as connection, connection.root()["file"].open("w") as file:
        file.write(contents)


def value(key: str) -> Any:
    with db.transaction() as connection:
        return connection.root()[key]


def undo_ids(n: int) -> list[bytes]:
    return [entry["id"] for entry in db.undoLog(0, n)]


def connect(**options: Any) -> Any:
    storage = ClientStorage((host, int(port)), wait_timeout=30, blob_dir="blobs", **options)
    clients.append(storage)
    return storage


def fill() -> None:
    """Commits T1 to T7, with the same bytes on every server."""
    root = PersistentMapping()
    for oid in PAGE, FILE, COUNTER, NOTE:
        root[u64(oid)] = PersistentMapping()
        root[u64(oid)]._p_oid = oid
    ann = {"user": "/site ann"}
    created = [store(oid, z64, page("first")) for oid in (PAGE, GONE, NOTE)]
    created += [store(z64, z64, zodb_pickle(root)), store(COUNTER, z64, length(0)), blob(FILE, z64)]
    commit(*created, tid=T1, description="T1")
    commit(store(PAGE, T1, page("second")), tid=T2, description="T2", **ann)
    commit(store(PAGE, T2, page("third")), tid=T3, description="T3", **ann)
    commit(step(s.deleteObject, GONE, T1), tid=T4, description="T4", user="/other zoë")
    values = {"count": 1, "big": 2**70, "list": [1, 2], "dict": {"a": 1, "b": 2}, "bytes": b"x", "path": "/site/page"}
    commit(store(NOTE, T1), tid=T5, description="T5", extension={**values, 1: "number", (1, 2): "tuple"})
    fields = {"id": "mine", "time": "noon", "size": 7, "user_name": "nobody", "description": "own", "tid": 0}
    commit(store(NOTE, T5), tid=T6, description="T6", extension=fields)
    commit(store(NOTE, T6), tid=T7, description="T7", extension={"time": 1.5, "id": undo_id(T1)})


def comparable(result: Any) -> Any:
    """Sorts dicts, names oids, and hides the tids that the server has chosen and the last bits of times."""
    if isinstance(result, dict):
        return {key: comparable(result[key]) for key in sorted(result, key=repr)}
    if isinstance(result, (list, tuple)):
        return type(result)(map(comparable, result))
    if result in OIDS:
        return OID_NAMES[OIDS.index(result)]
    if isinstance(result, bytes) and len(result) == 8 and T8 < result < b"\x10":
        return "a new tid"
    return round(result, 3) if isinstance(result, float) else result


def outcome(line: str) -> str:
    """Returns the result or the type of the exception, and whether the client has lost its connection."""
    connection = s._connection_generation
    try:
        result = repr(comparable(eval(line, names)))
    except ServerException as e:  # ZEO's wrapper of all but a few types
        result = f"ServerException({e.args[0].rpartition('.')[2]})"
    except Exception as e:  # noqa: BLE001 - every type is an outcome
        result = type(e).__name__
    transaction.abort()
    while len(clients) > 1:
        clients.pop().close()
    try:
        s.ping()
    except ClientDisconnected:
        s.ping()
    return result if s._connection_generation == connection else result + ", disconnected"


def forget() -> None:
    """Empties the client's caches, so that the next operation reaches the server."""
    last = s._cache.getLastTid()
    s._cache.clear()
    s._cache.setLastTid(last)
    db.cacheMinimize()
    for path in pathlib.Path("blobs").rglob("*.blob"):
        path.unlink()


def check_complete(table: str) -> None:
    """Fails if neither the table nor this script calls a method of ClientStorage or DB."""
    text = table + pathlib.Path(__file__).read_text()
    for prefix, cls in (r"(\bs|\))", ClientStorage), (r"\bdb", ZODB.DB):
        for name in dir(cls):
            if not re.fullmatch("|".join(["_.*", "klass", *LOCAL]), name) and callable(getattr(cls, name)):
                assert re.search(rf"{prefix}\.{name}\b", text), f"the table lacks {cls.__name__}.{name}"


logging.disable()
socket.gethostbyaddr = lambda address: (address, [], [address])  # ZEO would wait for a name server
ClientStorage = importlib.import_module(sys.argv[1]).ClientStorage
host, port = sys.argv[2].split(":")
table = pathlib.Path(__file__).with_suffix(".txt").read_text()
check_complete(table)
os.chdir(sys.argv[3])
clients: list[Any] = []
s = connect()
fill()
db = ZODB.DB(s)
# The table also uses these imports.
names = dict(globals(), datetime=datetime, time=time, maxtid=maxtid, providedBy=providedBy, Prefix=Prefix)
names.update(Blob=Blob, zodb_unpickle=zodb_unpickle)
outcomes = []
for line in table.splitlines():
    if line and not line.startswith("#"):
        print(line, file=sys.stderr)
        faulthandler.dump_traceback_later(60, exit=True)
        forget()
        outcomes.append({"Call": line, "Outcome": outcome(line)})
db.close()
print(json.dumps(outcomes))
