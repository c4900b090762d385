"""Checks copies on runzeo: replica.py read|redo|late|keys DIR PRIMARY REPLICA..., or replica.py restore DIR SERVER."""

import os
import sys
import time

import transaction
import ZEO
import ZODB
from persistent.mapping import PersistentMapping
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage
from ZODB.tests.RecoveryStorage import RecoveryStorage
from ZODB.tests.StorageTestBase import StorageTestBase


def read(primary: int, *replicas: int) -> None:
    db = ZEO.DB(("127.0.0.1", primary))
    watchers = [ZEO.client(("127.0.0.1", port), read_only=True) for port in replicas]

    def await_replicas() -> None:
        while any(watcher.lastTransaction() < db.lastTransaction() for watcher in watchers):
            time.sleep(0.01)

    def save(text: str) -> None:
        with db.transaction() as connection:
            connection.root()["text"] = text
        await_replicas()

    def connect() -> list[ZODB.DB]:
        return [ZEO.DB(("127.0.0.1", port), read_only=True, client=str(port), server_sync=True) for port in replicas]

    def expect(text: str) -> None:
        for reader in readers:
            with reader.transaction() as connection:
                assert connection.root()["text"] == text, (reader.storage, connection.root()["text"], text)

    save("first")
    readers = connect()
    expect("first")
    save("second")
    expect("second")

    db.undo(db.undoLog(0, 1)[0]["id"])
    transaction.commit()
    await_replicas()
    expect("first")
    for watcher in watchers:
        pointers = [record.data_txn for txn in watcher.iterator(db.lastTransaction()) for record in txn]
        assert pointers[-1], "the undo has lost its back pointer, which Python's pack needs"

    for reader in readers:
        reader.close()
    save("while the readers were down")
    readers = connect()
    expect("while the readers were down")


def redo(primary: int, *replicas: int) -> None:
    """Packs each replica to a time between the undo and the redo of an upload."""
    db = ZEO.DB(("127.0.0.1", primary), blob_dir="primary")
    with db.transaction() as connection:
        connection.root()["file"] = Blob(b"contents")
    for _ in "undo", "redo":
        between = time.time()
        db.undo(db.undoLog(0, 1)[0]["id"])
        transaction.commit()
    for port in replicas:
        storage = ZEO.client(("127.0.0.1", port), blob_dir=str(port))
        while storage.lastTransaction() < db.lastTransaction():
            time.sleep(0.01)
        storage.pack(between)
        with ZODB.DB(storage).transaction() as connection, connection.root()["file"].open() as file:
            assert file.read() == b"contents"


def late(primary: int, replica: int) -> None:
    """Packs the mirror to a time between a deletion and its undo, which is too late to keep its back pointers."""
    db = ZEO.DB(("127.0.0.1", primary), blob_dir="primary")
    watcher = ZEO.client(("127.0.0.1", replica), read_only=True)

    def save(name: str, value: object) -> None:
        with db.transaction() as connection:
            connection.root()[name]["item"] = value

    def pack_and_read(when: float) -> None:
        db.pack(when)
        save("counter", when)  # the replica receives it after its own pack
        while watcher.lastTransaction() < db.lastTransaction():
            time.sleep(0.01)
        reader = ZEO.DB(("127.0.0.1", replica), read_only=True, blob_dir=str(when))
        with reader.transaction() as connection, connection.root()["folder"]["item"].open() as file:
            assert file.read() == b"contents"
        reader.close()

    with db.transaction() as connection:
        connection.root().update(folder=PersistentMapping(item=Blob(b"contents")), counter=PersistentMapping())
    save("folder", None)
    deletion = db.undoLog(0, 1)[0]["id"]
    for count in range(300):
        save("counter", count)
    between = time.time()
    db.undo(deletion)
    transaction.commit()
    pack_and_read(between)
    size = len(list(watcher.iterator()))
    pack_and_read(time.time())
    assert len(list(watcher.iterator())) < size / 2, "a later pack has left the replica out too"


def keys(mirror: int, backend: int) -> None:
    """Compares the undo log of a mirror with that of its backend."""
    db, direct = ZEO.DB(("127.0.0.1", mirror)), ZEO.client(("127.0.0.1", backend), read_only=True)
    extensions = [{}, {"id": "order-17"}, {"id": "ABCDEFGHIJK="}, {"id": 7, "time": 5.5}, {"time": 5}, {"size": "big"}, {"size": 3}]
    extensions += [{"user_name": "eve"}, {"description": None}, {"description": b"own"}]
    for count, extension in enumerate(extensions):
        with db.transaction() as connection:
            connection.transaction_manager.get().extension.update(extension)
            connection.root()["count"] = count

    for extension in extensions:
        got, want = (storage.undoInfo(0, 20, extension) for storage in (db.storage, direct))
        assert len(got) == len(want) > 0, (extension, got, want)
        for ours, theirs in zip(got, want):
            assert abs(ours["time"] - theirs["time"]) < 1e-5, (ours, theirs)
            assert all(ours[key] == theirs[key] for key in ("id", "size", "user_name", "description")), (ours, theirs)


class Recovery(StorageTestBase, RecoveryStorage):
    pass


def restore(port: int) -> None:
    test = Recovery()
    test._storage, test._dst = FileStorage("source.fs"), ZEO.client(("127.0.0.1", port))
    test.testRestoreWithMultipleUndoRedo()


os.chdir(sys.argv[2])
{"read": read, "redo": redo, "late": late, "keys": keys, "restore": restore}[sys.argv[1]](*(int(address.split(":")[1]) for address in sys.argv[3:]))
