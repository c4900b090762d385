"""limited_client.py (write|read ADDRESS SECTION)...

SECTION is what `zeoraid certificate` has printed, or empty for a caching proxy.
"write" commits to the storage "catalog", undoes that and packs. "read" checks that the client can only read it.
"""
import sys
import time

import transaction
import ZODB
import ZODB.config
from ZEO.Exceptions import ClientDisconnected
from ZODB.POSException import ReadOnlyError


def connect(address: str, section: str, storage: str = "catalog") -> ZODB.DB:
    keys = f"server {address}\nstorage {storage}\nserver-sync true\n{section}"
    return ZODB.config.databaseFromString(f"%import ZEO\n<zodb>\n<clientstorage>\n{keys}\n</clientstorage>\n</zodb>")


def write(address: str, section: str) -> None:
    db = connect(address, section)
    for value in "kept", "undone":
        with db.transaction() as connection:
            connection.root()["value"] = value
    db.undo(db.undoLog(0, 1)[0]["id"])
    transaction.commit()
    db.pack(time.time() - 3600)
    db.close()


def read(address: str, section: str) -> None:
    fallback = section.replace("read-only true", "") + "\nread-only-fallback true"
    for keys in section or fallback, fallback:
        db = connect(address, keys)
        assert db.storage.isReadOnly()
        with db.transaction() as connection:
            assert connection.root()["value"] == "kept"
        try:
            db.storage.pack(time.time(), wait=True)
        except ReadOnlyError as error:
            assert "certificate report is read-only" in str(error), error
        else:
            raise AssertionError("packed")
        db.close()
    try:
        connect(address, fallback + "\nwait-timeout 1", "1")
    except ClientDisconnected:
        return
    raise AssertionError("opened another storage")


if __name__ == "__main__":
    for i in range(1, len(sys.argv), 3):
        {"write": write, "read": read}[sys.argv[i]](sys.argv[i + 1], sys.argv[i + 2])
