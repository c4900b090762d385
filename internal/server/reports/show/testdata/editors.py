"""editors.py FILE SEED lets several processes edit a new site, and prints the history of every path as JSON.

The histories come from historical connections. Each change is the user, and whether there was an old and a new value.
"""
import itertools
import json
import os
import random
import subprocess
import sys

import transaction
import ZODB
from BTrees.OOBTree import OOBTree
from persistent import Persistent
from persistent.mapping import PersistentMapping
from ZODB.POSException import UndoError

FOLDERS, PAGES, WORDS = "xy", "abcde", ["staff", "press", "guests", "alumni", "parents"]
VALUES = ["", "title", "text/value", "tags", "tags/staff", "roles", "roles/staff", "nested"]
MISSING = object()
OOBTree.max_leaf_size = OOBTree.max_internal_size = 2  # buckets split and vanish


class Thing(Persistent):
    def __init__(self, **attributes):
        self.__dict__.update(attributes)


class Items(OOBTree):
    pass


def edit_page(rng, page):
    words = set(rng.sample(WORDS, rng.choice([3, 5, 5])))  # their order depends on the process
    name, value = rng.choice([
        ("title", rng.choice(["", "one", "two"])), ("text", None), ("text", Thing(value=rng.choice("12"))), ("tags", words),
        ("roles", {word: ["Editor"] for word in words}), ("nested", [{frozenset(words): (words,)}]),
    ])
    if rng.random() < 0.2:
        page._p_changed = True
        page.__dict__.pop(name, None)
    elif rng.random() < 0.2 and getattr(page, "text", None):
        page.text.value = rng.choice("12")
    else:
        setattr(page, name, value)


def edit_site(rng, db, root):
    folder, other = rng.choice(FOLDERS), rng.choice(FOLDERS)
    name, luck = rng.choice(PAGES), rng.random()
    if folder not in root:
        root[folder] = Thing(_tree=rng.choice([OOBTree, Items, PersistentMapping])())
    pages = root[folder]._tree
    if luck < 0.02:
        root[other] = root.pop(folder)
    elif luck < 0.14:
        transaction.abort()
        for entry in rng.sample(db.undoLog(0, 2), 1):
            if entry["user_name"]:  # not the creation of the root
                db.undo(entry["id"])
    elif name not in pages or luck < 0.17:
        pages[name] = Thing(title="one", text=Thing(value="1"), tags=set(WORDS))
    elif luck < 0.23:
        del pages[name]
    elif luck < 0.35 and other in root:
        root[other]._tree[rng.choice(PAGES)] = pages.pop(name)
    else:
        edit_page(rng, pages[name])


def edit(db, seed):
    rng, root = random.Random(seed), db.open().root()
    for number in range(50):
        edit_site(rng, db, root)
        transaction.get().user = f"{seed}.{number}"
        try:
            transaction.commit()
        except UndoError:
            transaction.abort()


def plain(value):
    return value._p_oid if isinstance(value, Persistent) else value


def read(connection, oid, names):
    """Return the value at a path, and the rest of the path from each object on the way."""
    trail = [(oid, names)]
    try:
        value = connection.get(oid)
        for i, name in enumerate(names):
            if isinstance(value, Thing):
                value = value._tree if hasattr(value, "_tree") else value.__getstate__()
            value = (dict.fromkeys(value, True) if isinstance(value, set) else value or {})[name]
            if isinstance(value, Persistent):
                trail.append((value._p_oid, names[i + 1:]))
        if isinstance(value, Thing):
            value = value._p_oid, {key: plain(part) for key, part in value.__getstate__().items()}
    except KeyError:  # includes POSKeyError
        value = MISSING
    return value, trail


def values_of(states, paths):
    """Return a value for each state. Before a path first exists, the objects on it are followed to their earlier places."""
    for path in paths:
        found = [read(state, *path) for state in states]
        for first, (value, trail) in enumerate(found):
            if value is not MISSING:
                return values_of(states[:first], trail) + [value for value, _ in found[first:]]
    return [MISSING] * len(states)


def histories(db):
    log = [(txn.user.decode(), db.open(transaction.TransactionManager(), at=txn.tid)) for txn in db.storage.iterator()]
    users, states = zip(*log)
    for parts in itertools.product(FOLDERS, PAGES, VALUES):
        path = "/".join(parts).rstrip("/")
        values = values_of(states, read(states[-1], bytes(8), path.split("/"))[1])
        steps = zip(users[1:], values, values[1:])
        yield path, [f"{user} {old is not MISSING} {new is not MISSING}".lower() for user, old, new in steps if old != new][::-1]


def main(file, seed, editor=None):
    if editor is None:
        for number in "1234":
            subprocess.run([sys.executable, __file__, file, seed, number], env=dict(os.environ, PYTHONHASHSEED=number), check=True)
    db = ZODB.DB(file, historical_pool_size=1000)
    if editor is None:
        json.dump(dict(histories(db)), sys.stdout)
    else:
        edit(db, f"{seed}.{editor}")
    db.close()


main(*sys.argv[1:])
