"""Writes, packs and reads a database whose contents follow from their names.

usage: checked.py HOST:PORT|DIRECTORY [write:NAME | edit:NAME | read:NAME | pack]...
"""

import os
import sys
import tempfile

import transaction
import ZEO
import ZODB
from persistent.mapping import PersistentMapping
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage

ITEMS = 12


def text(name, i):
    return f"<{name} {i}>" * 200


def write(root, name):
    for i in range(ITEMS):
        item = root[name, i] = PersistentMapping(text="a draft, for packs to remove")
        transaction.commit()
        item.update(text=text(name, i), blob=Blob(text(name, i).encode() * 10))
        transaction.commit()


def edit(root, name):
    """Changes pairs of items, against the order of their oids."""
    for i in range(1, ITEMS):
        for item in root[name, i], root[name, i - 1]:
            item["edited"] = i
        transaction.commit()


def read(root, name):
    for i in range(ITEMS):
        item = root[name, i]
        assert item["text"] == text(name, i), f"wrong text of {name} {i}"
        with item["blob"].open() as f:
            assert f.read() == text(name, i).encode() * 10, f"wrong blob of {name} {i}"


def main(cache, place, *steps):
    if os.path.isdir(place):
        storage = FileStorage(place + "/Data.fs", blob_dir=place + "/blobs")
    else:
        host, port = place.split(":")
        storage = ZEO.client((host, int(port)), blob_dir=cache)
    db = ZODB.DB(storage)
    root = db.open().root()
    for step in steps:
        verb, _, name = step.partition(":")
        if verb == "pack":
            db.pack()
        else:
            {"write": write, "edit": edit, "read": read}[verb](root, name)
    db.close()


with tempfile.TemporaryDirectory() as directory:
    main(directory, *sys.argv[1:])
