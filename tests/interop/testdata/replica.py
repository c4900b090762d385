"""Checks copies on runzeo: replica.py read|redo DIR PRIMARY REPLICA..., or replica.py restore DIR SERVER."""

import os
import sys
import time

import transaction
import ZEO
import ZODB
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


class Recovery(StorageTestBase, RecoveryStorage):
    pass


def restore(port: int) -> None:
    test = Recovery()
    test._storage, test._dst = FileStorage("source.fs"), ZEO.client(("127.0.0.1", port))
    test.testRestoreWithMultipleUndoRedo()


os.chdir(sys.argv[2])
{"read": read, "redo": redo, "restore": restore}[sys.argv[1]](*(int(address.split(":")[1]) for address in sys.argv[3:]))
