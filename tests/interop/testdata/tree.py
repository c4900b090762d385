"""One of several writers to one tree.

  tree.py WRITER ADDRESS...   WRITER is its number, from 0 to 9; the first one makes the trees

Each line on standard input says where, how, and how many seconds it is to write: the number of
a server, "random" keys or "rising" ones, as 0 random 2.5. Each commit adds one key; upon a
conflict the same one is tried again, as an application does. It answers with a line of JSON:
the commits, and the conflicts that were errors; for 0 seconds how many keys there are.
"""
import json
import random
import sys
import time

import transaction
import ZODB
from BTrees.LOBTree import LOBTree
from ZEO.ClientStorage import ClientStorage
from ZODB.POSException import ConflictError

KINDS = "random", "rising"


class Tree:
    def __init__(self, address, writer):
        host, port = address.rsplit(":", 1)
        self.writer = writer
        self.db = ZODB.DB(ClientStorage((host, int(port)), wait_timeout=60))
        self.root = self.db.open().root()
        if not writer:
            for kind in KINDS:
                self.root[kind] = LOBTree(dict.fromkeys(self.key(kind) for _ in range(5000)))
            transaction.commit()

    def key(self, kind):
        """A key that no other writer has."""
        number = random.getrandbits(59) if kind == "random" else time.time_ns() // 1000
        return number * 10 + self.writer

    def write(self, kind, seconds):
        commits = conflicts = 0
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            key = self.key(kind)
            while True:
                try:
                    transaction.begin()
                    self.root[kind][key] = None
                    transaction.commit()
                    break
                except ConflictError:
                    transaction.abort()
                    conflicts += 1
            commits += 1
        return {"commits": commits, "conflicts": conflicts}

    def count(self, kind):
        transaction.begin()
        return {"keys": len(self.root[kind])}


def main(writer, *addresses):
    trees = [Tree(address, int(writer)) for address in addresses]
    print("{}", flush=True)
    for line in sys.stdin:
        server, kind, seconds = line.split()
        tree, seconds = trees[int(server)], float(seconds)
        print(json.dumps(tree.write(kind, seconds) if seconds else tree.count(kind)), flush=True)
    for tree in trees:
        tree.db.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
