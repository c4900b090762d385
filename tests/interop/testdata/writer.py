"""A site that is always written to, and that measures how long it could not be.

  writer.py write ADDRESS BLOB_CACHE   commits all the time, each time a blob to each of the storages
                                       1 and catalog. After each line on
                                       standard input it prints, as JSON, how many commits were
                                       acknowledged and the longest time between two of them since
                                       the line before, in seconds. At the end of the input it
                                       checks that all of them are there.
  writer.py share ADDRESS BLOBS        commits one blob, as a client that shares the server's directory
  writer.py check ADDRESS BLOB_CACHE   reads all blobs and prints how many each storage has.

What fails is tried again, as visitors of a site do.
"""
import json
import sys
import threading
import time

import transaction
import ZODB
from BTrees.IOBTree import IOBTree
from ZEO.ClientStorage import ClientStorage
from ZODB.blob import Blob

STORAGES = "1", "catalog"


def content(storage, key):
    return ("blob %d of %s" % (key, storage)).encode()


def read(connection, storage):
    root = connection.get_connection(storage).root()
    for key, blob in root["blobs"].items():
        with blob.open() as file:
            assert file.read() == content(storage, key), (storage, key)
    return len(root["blobs"])


def write(connection):
    asked, over = threading.Event(), threading.Event()

    def listen():
        for _ in sys.stdin:
            asked.set()
        over.set()

    threading.Thread(target=listen, daemon=True).start()
    done, last, longest = 0, time.monotonic(), 0
    while not over.is_set():
        try:
            for storage in STORAGES:
                root = connection.get_connection(storage).root()
                if "blobs" not in root:
                    root["blobs"] = IOBTree()
                root["blobs"][done] = Blob(content(storage, done))
            transaction.commit()
        except Exception as error:
            print("%s: %s" % (type(error).__name__, error), file=sys.stderr)
            transaction.abort()
            continue
        done += 1
        now = time.monotonic()
        last, longest = now, max(longest, now - last)
        if asked.is_set():
            asked.clear()
            print(json.dumps({"commits": done, "longest": longest}), flush=True)
            longest = 0
    for storage in STORAGES:
        connection.get_connection(storage).cacheMinimize()
        assert read(connection, storage) >= done


def main(command, address, blobs):
    host, port = address.split(":")
    databases = {}
    for storage, suffix in zip(STORAGES, ("", "-catalog")):
        client = ClientStorage((host, int(port)), storage=storage, wait_timeout=60, blob_dir=blobs + suffix,
                               shared_blob_dir=command == "share")
        ZODB.DB(client, databases=databases, database_name=storage)
    connection = databases["1"].open()
    if command == "write":
        write(connection)
    elif command == "share":
        connection.root()["shared"] = Blob(b"shared")
        transaction.commit()
    else:
        print(*(read(connection, storage) for storage in STORAGES))
    transaction.abort()
    connection.close()
    for db in databases.values():
        db.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
