"""oversized.py FILE KIND stores objects that are costly to print, changes them, and empties them.

It prints the tid before these three transactions, and then theirs. The last record of each has the word "reached" and its number.
"""
import sys

import transaction
import ZODB
from persistent.mapping import PersistentMapping


class Node:
    pass


def linked(page, version):
    for number in range(10_000):
        node = page[f"n{number}"] = Node()
        node.version, node.siblings = version, page.data
    return page["n0"]


def shared(_, version):
    cells = "\0" * 60 + str(version)
    for _ in range(40):
        cells = (cells,) * 10
    return cells


def clique(_, version):
    nodes = [Node() for _ in range(30)]
    for node in nodes:
        node.others, node.version = list(nodes), version
    return nodes


KINDS = {  # what each page gets
    "expanding": [linked, shared],
    "cyclic": [clique] * 8,
    "long": [lambda _, version: str(version) * (100 << 20), lambda _, version: chr(version) * (60 << 20)],
    "dense": [lambda _, version: [[version] for _ in range(1_500_000)]] * 3,
    "many": [lambda _, version: str(version) * (20 << 20)] * 60,
}

makers = KINDS[sys.argv[2]]
db = ZODB.DB(sys.argv[1], large_record_size=1 << 30)
root = db.open().root()
pages = root["pages"] = [PersistentMapping() for _ in makers]
transaction.commit()
last = root["last"] = PersistentMapping()
transaction.commit()
print(db.lastTransaction().hex())
for version in 1, 2, 3:
    for page, make in zip(pages, makers):
        page.clear()
        page.update(title=f"title{version}", value=make(page, version) if version < 3 else None)
    last["word"] = f"reached{version}"
    transaction.commit()
    print(db.lastTransaction().hex())
db.close()
