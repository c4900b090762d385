# Python 2 runs this file too.
# ruff: noqa: UP031
"""Stores trees of every family in a new Data.fs with Python 2 or 3, and prints queries with their answers.

Each line has the tree's class and oid, a record whose state is the key, the result of the lookup, and the
first entries from that key on. For the key None, it has all entries.
"""
import importlib
import itertools
import pkgutil
import random
import struct
import sys

import BTrees
import oracle
import transaction
import ZODB

RANDOM = random.Random(1)


def integers(low, high):
    return lambda: RANDOM.choice([low, high, RANDOM.randrange(300), RANDOM.randint(low, high), RANDOM.randint(low, high)])


def text():
    letters = b"aB\\xe4\\uffee\\u20ac".decode("unicode-escape")
    return "".join(RANDOM.choice(letters) for _ in range(RANDOM.randrange(6)))


def number():
    near = 2**53 + RANDOM.randrange(20)  # where floats skip integers
    return RANDOM.choice([near, float(near), RANDOM.random(), RANDOM.getrandbits(70), True, None])


MAKERS = {
    "O": [text, number, lambda: text().encode("utf-8"), lambda: (RANDOM.randrange(9), text())[: RANDOM.randint(1, 2)]],
    "I": [integers(-(2**31), 2**31 - 1)],
    "U": [integers(0, 2**32 - 1)],
    "L": [integers(-(2**63), 2**63 - 1)],
    "Q": [integers(0, 2**64 - 1)],
    "F": [RANDOM.random],
    "f": [lambda: struct.pack(">H", RANDOM.getrandbits(16))],
    "s": [lambda: struct.pack(">HI", 1, RANDOM.getrandbits(32))],
}


def check(tree, size, make_key, make_value):
    is_set = not hasattr(tree, "items")
    keys = [make_key() for _ in range(size)]
    tree.update(keys if is_set else [(key, make_value()) for key in keys])
    connection.add(tree)
    transaction.commit()
    for key in RANDOM.sample(list(tree), len(tree) // 3):
        (tree.remove if is_set else tree.pop)(key)
    transaction.commit()
    for key in [None, make_key(), make_key()] + keys[:12]:
        entries = ((member, None) for member in tree.keys(key)) if is_set else tree.items(key)
        entries = tuple(itertools.islice(entries, None if key is None else 8))
        found = bool(key in tree)
        lookup = (tree[key] if found and not is_set else None, found)
        record = b"cm\nC\n." + oracle.pickle.dumps(key, 3)
        question = [type(tree).__name__, oracle.hexed(tree._p_oid), oracle.hexed(record)]
        print("\t".join(question + [oracle.describe(lookup, {}), oracle.describe(entries, {})]))


db = ZODB.DB(sys.argv[1])
connection = db.open()
for family in sorted(name[1:3] for _, name, _ in pkgutil.iter_modules(BTrees.__path__) if name[3:] == "BTree"):
    module = importlib.import_module("BTrees.%sBTree" % family)
    for kind in "BTree", "TreeSet", "Bucket", "Set":
        cls = getattr(module, family + kind)
        if "Tree" in kind:
            cls.max_leaf_size = cls.max_internal_size = 4  # several levels with few keys
        for make_key in MAKERS[family[0]]:
            for size in 0, 3, 120:
                check(cls(), size, make_key, MAKERS[family[1]][0])
db.close()
