"""The Python side of python_test.go. It answers each line of JSON with one, and opens the file only meanwhile."""

import datetime
import json
import sys

import BTrees.check
import transaction
import ZODB
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping
from ZODB.blob import Blob


def write(tree, step):
    """Applies one step of the model."""
    key = step["Key"]
    if step["Delete"]:
        tree.pop(key, None)
        return
    item = tree.setdefault(key, PersistentMapping())
    item["value"] = step["Value"].encode()
    if step["Blob"]:
        item["blob"] = Blob(step["Blob"].encode())


def read(item):
    if type(item) is not PersistentMapping:
        raise TypeError(item)
    blob = b""
    if "blob" in item:
        with item["blob"].open() as f:
            blob = f.read()
    return {"Value": item["value"].decode(), "Blob": blob.decode()}


def serve(request):
    db = ZODB.DB(sys.argv[1], blob_dir=sys.argv[2])
    root = db.open().root()
    tree = root.get("photos")
    for step in request["Steps"] or []:
        write(tree, step)
    names = {"datetime": datetime, "OOBTree": OOBTree, "PersistentMapping": PersistentMapping}
    exec(request["Code"], {"db": db, "root": root, "tree": tree, "transaction": transaction, **names})  # noqa: S102
    transaction.commit()
    db.cacheMinimize()
    tree = root.get("photos", OOBTree())
    BTrees.check.check(tree)
    tree._check()
    contents = {key: read(item) for key, item in tree.items()}
    db.close()
    return contents


for line in sys.stdin:
    print(json.dumps(serve(json.loads(line))), flush=True)
