"""ZEO's own client, with one large blob in each of the storages 1 and catalog.

  downloads.py store ADDRESS CACHE   commits the blobs
  downloads.py read ADDRESS CACHE    prints "intact" or "corrupt" for each blob
  downloads.py cut ADDRESS CACHE     loses the connection in the middle of each download
  downloads.py idle ADDRESS CACHE    prints "connected", and "disconnected" once both connections have ended.
                                     Then it reads the blobs.
"""
import contextlib
import random
import socket
import sys
import threading
import time

import ZEO
from ZEO.Exceptions import ClientDisconnected
from ZODB.blob import Blob

STORAGES = "1", "catalog"
SIZE = 17 << 20  # a smaller blob is one message, of which the client keeps nothing


def content(storage):
    return random.Random(storage).randbytes(SIZE)


def download(db):
    with db.transaction() as connection, connection.root()["blob"].open() as file:
        return file.read()


def failing_relay(server):
    """Returns an address that forwards one connection, until the server has sent half a blob."""
    listener = socket.create_server(("127.0.0.1", 0))

    def forward(source, target):
        left = SIZE // 2
        with contextlib.suppress(OSError):
            while left and (data := source.recv(left)):
                target.sendall(data)
                left -= len(data)
            target.shutdown(socket.SHUT_WR)

    def relay():
        with listener:
            near, far = listener.accept()[0], socket.create_connection(server)
        threading.Thread(target=forward, args=(near, far), daemon=True).start()
        forward(far, near)

    address = listener.getsockname()
    threading.Thread(target=relay, daemon=True).start()
    return address


def main(command, address, cache):
    host, port = address.split(":")
    server = host, int(port)
    databases = {
        storage: ZEO.DB(failing_relay(server) if command == "cut" else server, storage=storage, blob_dir=f"{cache}/{storage}", wait_timeout=60)
        for storage in STORAGES
    }
    if command == "idle":
        print("connected", flush=True)
        while any(db.storage.is_connected() for db in databases.values()):
            time.sleep(0.1)
        print("disconnected", flush=True)
    for storage, db in databases.items():
        if command == "store":
            with db.transaction() as connection:
                connection.root()["blob"] = Blob(content(storage))
        elif command == "cut":
            with contextlib.suppress(ClientDisconnected):
                download(db)
        else:
            print("intact" if download(db) == content(storage) else "corrupt", flush=True)
        db.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
