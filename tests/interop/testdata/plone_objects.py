"""Creates Plone sites, and prints their objects as JSON with zodb-json-codec.

  plone_objects.py make INSTANCE  creates a site of 50 documents in var/Data.fs, and ten copies of it in var/Large.fs
  plone_objects.py dump FILE      prints a line for each object
"""
import os
import shutil
import sys

import ZODB
from ZODB.FileStorage import FileStorage


def make(instance: str) -> None:
    import plone_pages  # make and dump run in different environments

    plone_pages.make(instance, documents=5)
    var = os.path.join(instance, "var")
    shutil.copy(os.path.join(var, "Data.fs"), os.path.join(var, "Large.fs"))
    db = ZODB.DB(os.path.join(var, "Large.fs"))
    for number in range(1, 10):
        with db.transaction() as connection, connection.exportFile(connection.root.Application._p_oid) as exported:
            exported.seek(0)
            connection.root()[f"copy{number}"] = connection.importFile(exported)
    db.close()


def dump(path: str) -> None:
    # This is the codec's fastest way to JSON, because it builds no Python values.
    from zodb_json_codec import decode_zodb_record_for_pg_json

    storage, following = FileStorage(path, read_only=True), bytes(8)
    with open(sys.stdout.fileno(), "w", buffering=1 << 16, encoding="utf-8", closefd=False) as out:
        while following is not None:
            oid, tid, data, following = storage.record_iternext(following)
            module, name, state, _ = decode_zodb_record_for_pg_json(data)
            out.write(f'{{"oid":"{oid.hex()}","tid":"{tid.hex()}","@cls":["{module}","{name}"],"@s":{state}}}\n')


if __name__ == "__main__":
    {"make": make, "dump": dump}[sys.argv[1]](*sys.argv[2:])
