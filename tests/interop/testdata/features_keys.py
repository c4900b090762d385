"""Prints the CPU time of one work on an OOBTree with the objects of package kv: features_keys.py WORK KEYS DIRECTORY."""

import random
import sys
import time

import transaction
import ZODB
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping

VALUE_BYTES = 200
PER_COMMIT = 1000
CACHED_OBJECTS = 30000  # as in a Plone instance


def load(tree, keys):
    for start in range(0, len(keys), PER_COMMIT):
        for key in keys[start : start + PER_COMMIT]:
            tree[key] = PersistentMapping(value=bytes(VALUE_BYTES))
        transaction.commit()


def get(tree, keys):
    for key in keys:
        transaction.begin()
        assert len(tree[key]["value"]) == VALUE_BYTES
        tree._p_jar.cacheGC()


def scan_keys(tree, keys):
    assert sum(1 for _ in tree) == len(keys)


def scan_items(tree, keys):
    assert sum(len(item["value"]) for _, item in tree.items()) == len(keys) * VALUE_BYTES


def main(name, count, directory):
    db = ZODB.DB(directory + "/Data.fs", cache_size=CACHED_OBJECTS)
    tree = db.open().root()["keys"] = OOBTree()
    keys = [f"key/{i:012}" for i in range(int(count))]
    work = {"load": load, "get": get, "keys": scan_keys, "items": scan_items}[name]
    if work is not load:
        load(tree, keys)
        random.Random(1).shuffle(keys)
        db.cacheMinimize()
    start = time.process_time()
    work(tree, keys)
    print(time.process_time() - start)
    transaction.abort()
    db.close()


main(*sys.argv[1:])
