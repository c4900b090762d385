"""Clients of all ages, from ZODB3 3.8 to ZEO 6, that count in one database of Python 2.

  old_killed.py make FILE OLD NEW                    makes it; OLD and NEW are names of clients
  old_killed.py client ADDRESS NAME DIR SECONDS      commits until it is told to stop, with SECONDS
                                                     between two transactions; not at all if below 0
  old_killed.py files RESULT FILE ...                compares the members' files, writes what is current

The pickles of the new ones cannot be read by the old ones, so that each of the two sides has counters
of its own: one for each client, and some that all share. The new ones read both sides. The old ones
load the records of the other side without a look into them, and see their serials change.

ZEO 5 before 5.2.3 may keep an object as current that was changed while it was loaded, with any server
(https://github.com/zopefoundation/ZEO/issues/155). Of such a client only the commits are judged.
"""
from __future__ import print_function, with_statement

import hashlib
import json
import logging
import os
import random
import sys
import threading
import traceback

import transaction
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage
from ZODB.DB import DB
from ZODB.FileStorage import FileStorage
from ZODB.POSException import ConflictError
from ZODB.utils import u64

try:
    import queue
except ImportError:
    import Queue as queue

SHARED = 40


def say(**message):
    print(json.dumps(message))
    sys.stdout.flush()


def digest(data):
    return hashlib.sha256(data).hexdigest()


def tid_text(tid):
    return "%016x" % u64(tid)


def make(path, old, new):
    db = DB(FileStorage(path))
    connection = db.open()
    for side, names in ("old", old), ("new", new):
        connection.root()[side] = PersistentMapping(
            own=PersistentMapping((name, PersistentMapping(n=0)) for name in names.split(",")),
            shared=PersistentMapping((str(i), PersistentMapping(n=0)) for i in range(SHARED)))
    transaction.commit()
    connection.close()
    db.close()


class Pause(object):
    """A data manager that votes after the storage, and stays there until it may go on."""

    def __init__(self, manager, orders, wanted):
        self.transaction_manager, self.orders, self.wanted = manager, orders, wanted

    def sortKey(self):
        return "~"

    def tpc_vote(self, txn):
        self.wanted.clear()  # not earlier: the storage's vote may find a conflict
        say(voted=True)
        self.orders.get(True, 60)

    def abort(self, txn):
        pass

    tpc_begin = commit = tpc_finish = tpc_abort = abort


class Client(object):
    def __init__(self, address, name, directory):
        host, port = address.split(":")
        self.name = name
        self.orders, self.stopped, self.pause = queue.Queue(), threading.Event(), threading.Event()
        self.acked, self.forgetful = None, name == "zeo51"
        self.first, self.seen = {}, {}  # what others had at the start, and have
        self.storage = ClientStorage(
            (host, int(port)), storage="1", wait_timeout=60, client=name, var=directory)
        listener = threading.Thread(target=self.listen)
        listener.daemon = True
        listener.start()

    def listen(self):
        for line in iter(sys.stdin.readline, ""):
            order = line.split()
            if order[0] == "stop":
                self.stopped.set()
            elif order[0] == "pause":
                self.pause.set()
            else:
                self.orders.put(order)
                if order[0] == "end":
                    return
        os._exit(1)  # the test has died

    def run(self, seconds):
        self.manager = transaction.TransactionManager()
        self.db = DB(self.storage)
        connection = self.db.open(transaction_manager=self.manager)
        while not self.stopped.is_set():
            self.stopped.wait(seconds)
            try:
                self.manager.begin()
                mine = self.look(connection.root())
                self.change(mine)
                self.manager.commit()
                self.acked += 1
                say(commit=self.acked)
            except ConflictError:
                self.manager.abort()
        self.storage.getTid(b"\0" * 8)  # a round trip: what was committed before is known now
        self.manager.begin()
        self.look(connection.root())
        self.manager.abort()
        for name, number in self.seen.items():
            assert number > self.first[name], "%s has seen no commit of %s" % (self.name, name)
        connection.close()

    def look(self, root):
        """Check what the others have done, and return this client's side."""
        for side in "old", "new":
            counters = root[side]["own"]
            if self.name in counters:
                mine = root[side]
            if side == "new" and self.name in root["old"]["own"]:
                found = dict((name, u64(self.storage.load(c._p_oid, "")[1])) for name, c in counters.items())
            else:
                found = dict((name, c["n"]) for name, c in counters.items())
                shared = [c["n"] for c in root[side]["shared"].values()]
                assert self.forgetful or sum(shared) == sum(found.values()), (found, shared)
            for name, number in found.items():
                assert number >= self.seen.get(name, 0), "%s went back from %d to %d" % (name, self.seen[name], number)
                self.seen[name] = number
                self.first.setdefault(name, number)
        if self.acked is None:
            self.acked = self.seen[self.name]
        assert self.acked == self.seen[self.name], "%d commits of mine, not %d" % (self.seen[self.name], self.acked)
        return mine

    def change(self, mine):
        mine["own"][self.name]["n"] += 1
        mine["shared"][str(random.randrange(SHARED))]["n"] += 1
        if self.pause.is_set():
            self.manager.get().join(Pause(self.manager, self.orders, self.pause))

    def compare(self, path):
        """Compare what the cache calls current with what is in the members' files, then what is loaded."""
        self.storage.getTid(b"\0" * 8)
        with open(path) as f:
            objects = dict((int(oid), tuple(v)) for oid, v in json.load(f).items())
        cache, cached = self.storage._cache, [item[0] for item in list(self.storage._cache.contents())]
        for where, oids, load in ("cache", cached, cache.load), ("storage", cached, lambda oid: self.storage.load(oid, "")):
            for oid in oids:
                data, tid = load(oid)[:2]
                assert self.forgetful or (tid_text(tid), digest(data)) == objects[u64(oid)], "%s of object %d: serial %s, not %r" % (
                    where, u64(oid), tid_text(tid), objects[u64(oid)])
        say(compared=len(cached))

    def account(self, log):
        with open(log) as f:
            lines = f.readlines()
        try:
            verified = self.storage._server.client.verify_result
        except AttributeError:  # before ZEO 5
            verified = "quick verification" if any("Recovering" in line for line in lines) else "another one"
        say(account=dict(name=self.name, verified=[verified]))


def client(address, name, directory, seconds):
    log = os.path.join(directory, name + ".log")
    logging.basicConfig(filename=log, filemode="w", level=logging.INFO)
    try:
        c = Client(address, name, directory)
        if float(seconds) >= 0:
            c.run(float(seconds))
        c.account(log)
        for order in iter(c.orders.get, ["end"]):
            if order[0] == "compare":
                c.compare(order[1])
                c.account(log)
        c.storage.close()
    except Exception:
        traceback.print_exc()
        os._exit(1)  # whatever threads the client has
    os._exit(0)  # see done in python2.py


def files(result, *paths):
    logs, current = [], {}
    for path in paths:
        storage, log = FileStorage(path, read_only=True), []
        for txn in storage.iterator():
            records = sorted((record.oid, record.tid, record.data) for record in txn)
            log.append((txn.tid, txn.user, txn.description, txn.extension, records))
        logs.append(log)
        storage.close()
    for path, log in zip(paths, logs):
        assert log == logs[0], "%s has %d transactions, %s has %d" % (path, len(log), paths[0], len(logs[0]))
    for txn in logs[0]:
        for oid, tid, data in txn[-1]:
            current[u64(oid)] = tid_text(tid), digest(data)
    with open(result, "w") as f:
        json.dump(current, f)
    db = DB(FileStorage(paths[0], read_only=True))
    connection = db.open()
    print(json.dumps(dict((name, c["n"]) for side in ("old", "new") for name, c in connection.root()[side]["own"].items())))
    connection.close()
    db.close()


if __name__ == "__main__":
    {"make": make, "client": client, "files": files}[sys.argv[1]](*sys.argv[2:])
