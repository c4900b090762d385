"""Folders that are deleted and brought back, and ZODB's packs of them.

  returned.py create DIR                 writes the folders into the files of a buildout's var directory
  returned.py delete ADDRESS NAME        prints, as JSON, the folder's oid, the tids before and of its deletion, and a time after it
  returned.py attach ADDRESS NAME OID    puts an object into the root, and prints the tid and a time just before it
  returned.py undelete ADDRESS NAME OID  does the same, and signs the transaction as zeoraid-undelete does
  returned.py pack ADDRESS TIME...       packs the server to each time, and prints the folders that it has destroyed
  returned.py trial DIR TIME...          prints the folders that packs of copies of the files destroy
"""
import json
import logging
import os
import shutil
import sys
import tempfile
import time

import transaction
import ZODB
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage
from ZODB.POSException import POSKeyError

FOLDERS = "rewound", "undeleted", "attached"


def files(var):
    return ZODB.DB(FileStorage(var + "/filestorage/Data.fs", blob_dir=var + "/blobstorage"))


def server(address):
    host, port = address.split(":")
    return ZODB.DB(ClientStorage((host, int(port)), blob_dir=tempfile.mkdtemp(dir=scratch)))


def is_intact(root, name):
    try:
        with root[name]["page"]["image"].open() as image:
            return image.read() == name.encode()
    except POSKeyError:
        return False


def destroyed(db):
    with db.transaction() as connection:
        names = [name for name in FOLDERS if not is_intact(connection.root(), name)]
    db.close()
    return names


def create(var):
    ZODB.DB(FileStorage(var + "/filestorage/catalog.fs", blob_dir=var + "/blobstorage-catalog")).close()
    db = files(var)
    with db.transaction() as connection:
        for name in FOLDERS:
            connection.root()[name] = PersistentMapping(page=PersistentMapping(image=Blob(name.encode())))
    db.close()


def delete(address, name):
    db = server(address)
    before = db.lastTransaction()
    with db.transaction() as connection:
        oid = connection.root().pop(name)._p_oid
    print(json.dumps({"oid": oid.hex(), "before": before.hex(), "tid": db.lastTransaction().hex(), "time": repr(time.time())}))
    db.close()


def attach(address, name, oid):
    db = server(address)
    began = time.time()
    connection = db.open()
    connection.root()[name] = connection.get(bytes.fromhex(oid))
    time.sleep(0.01)  # a server rounds the pack time
    transaction.commit()
    print(json.dumps({"tid": db.lastTransaction().hex(), "time": repr(began)}))
    db.close()


def undelete(address, name, oid):
    transaction.get().setUser("zeoraid", "")
    transaction.get().note("zeoraid undelete /" + name)
    attach(address, name, oid)


def pack(address, *times):
    db = server(address)
    for at in times:
        db.pack(float(at))
    db.close()
    print(*destroyed(server(address)))


def trial(var, *times):
    names = []
    for at in times:
        copy = tempfile.mkdtemp(dir=scratch)
        os.mkdir(copy + "/filestorage")
        shutil.copy(var + "/filestorage/Data.fs", copy + "/filestorage")
        shutil.copytree(var + "/blobstorage", copy + "/blobstorage")
        db = files(copy)
        db.pack(float(at))
        db.close()
        names += destroyed(files(copy))
    print(*names)


logging.disable(logging.ERROR)  # ZODB logs each missing object
with tempfile.TemporaryDirectory() as scratch:
    globals()[sys.argv[1]](*sys.argv[2:])
