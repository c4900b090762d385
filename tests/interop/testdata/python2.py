# -*- coding: utf-8 -*-
"""What an old application does with its ZEO server, step by step: ZODB3 3.8 to ZEO 5.2.

Usage: python2.py HOST:PORT WORKDIR [count]. Prints each step that worked, and "done". With count it
adds 50 to a counter, beside others that do so.
"""
from __future__ import print_function, with_statement

import contextlib
import os
import sys
import threading
import time

import transaction
from ZODB.DB import DB
from BTrees.Length import Length
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage
from ZODB import POSException
from ZODB.blob import Blob

address, work = sys.argv[1:3]
host, port = address.split(":")
try:
    import ZEO.asyncio
    resolves = True  # conflicts, as clients do from 5 on
except ImportError:
    resolves = False


def connect(name, **options):
    storage = ClientStorage(
        (host, int(port)), storage="1", wait_timeout=30, client=name, var=work,
        blob_dir=os.path.join(work, name + "-blobs"), shared_blob_dir=False, **options)
    db = DB(storage)
    db.client = storage
    return db


@contextlib.contextmanager
def writing(db, note=None):
    manager = transaction.TransactionManager()
    connection = db.open(transaction_manager=manager)
    txn = manager.begin()
    if note:
        txn.note(note.decode("ascii"))
    yield connection.root()
    manager.commit()
    connection.close()


def step(f):
    f()
    print(f.__name__)
    sys.stdout.flush()


def done():
    """Ends at once: as the interpreter cleans up, the C code of ZODB3's cache may read freed memory, and crash."""
    print("done")
    sys.stdout.flush()
    os._exit(0)


def hear(db, of):
    """Wait until db was told of what another client has just committed.

    ZODB before 5.6 may keep the old state of an object for ever if its transaction begins while it is told of
    a new one. So nobody here begins one and looks again and again.
    """
    end = time.time() + 20
    while db.client.lastTransaction() < of.client.lastTransaction():
        assert time.time() < end, "it does not come"
        time.sleep(0.002)
    with getattr(db.client, "_lock", threading.Lock()):
        pass  # clients before ZEO 5 have it while they tell their connections


def see(db, of):
    """Return a connection that sees what another client has just committed."""
    hear(db, of)
    return db.open()


def count(db, name):
    manager = transaction.TransactionManager()
    connection = db.open(transaction_manager=manager)
    for _ in range(50):
        while True:
            manager.begin()
            try:
                connection.root()[name]["n"] += 1
                manager.commit()
                break
            except POSException.ConflictError:
                manager.abort()
    connection.close()


if sys.argv[3:] == ["count"]:
    together = connect("together")
    count(together, "together")
    together.close()
    done()

one = connect("one")
two = connect("two")


@step
def commit_and_load():
    with writing(one, b"first") as root:
        root["text"] = u"Stra\xdfe"
        root["bytes"] = b"\x00\xff\x80"
        root["tree"] = OOBTree([(i, PersistentMapping(n=i)) for i in range(200)])
        root["length"] = Length()
        root["map"] = PersistentMapping()
    other = see(two, one)
    assert other.root()["text"] == u"Stra\xdfe"
    assert other.root()["bytes"] == b"\x00\xff\x80"
    assert [other.root()["tree"][i]["n"] for i in range(200)] == list(range(200))
    other.close()


@step
def invalidations():
    manager = transaction.TransactionManager()
    connection = two.open(transaction_manager=manager)
    assert "news" not in connection.root()["map"]
    with writing(one) as root:
        root["map"]["news"] = 1
    hear(two, one)
    manager.begin()
    assert connection.root()["map"]["news"] == 1
    connection.close()


@step
def conflict():
    managers = [transaction.TransactionManager() for _ in range(2)]
    connections = [db.open(transaction_manager=m) for db, m in zip((one, two), managers)]
    for manager, connection in zip(managers, connections):
        manager.begin()
        connection.root()["map"]["x"] = id(connection)
    managers[0].commit()
    try:
        managers[1].commit()
    except POSException.ConflictError as e:
        assert len(e.oid) == 8, e
        managers[1].abort()
    else:
        raise AssertionError("no conflict")
    for connection in connections:
        connection.close()


@step
def resolved_conflict():
    managers = [transaction.TransactionManager() for _ in range(2)]
    connections = [db.open(transaction_manager=m) for db, m in zip((one, two), managers)]
    for manager, connection in zip(managers, connections):
        manager.begin()
        connection.root()["length"].change(3)
    managers[0].commit()
    try:
        managers[1].commit()
    except POSException.ConflictError:
        assert not resolves
        managers[1].abort()
        managers[1].begin()
        connections[1].root()["length"].change(3)
        managers[1].commit()
    hear(one, two)
    for manager, connection in zip(managers, connections):
        manager.begin()
        assert connection.root()["length"]() == 6
        connection.close()


@step
def blobs():
    """Two of a transaction are more than the system takes at once: ZEO 5.2 mixes them up."""
    contents = [bytes(bytearray(range(256))) * n for n in (50000, 40000, 1)]
    with writing(one) as root:
        root["blobs"] = [Blob() for _ in contents]
        for blob, data in zip(root["blobs"], contents):
            with blob.open("w") as f:
                f.write(data)
    connection = see(two, one)
    for blob, data in zip(connection.root()["blobs"], contents):
        with blob.open("r") as f:
            assert f.read() == data
    connection.close()


@step
def undo():
    if not one.supportsUndo():  # before ZODB3 3.10
        return
    name = b"to be undone, by %d" % os.getpid()
    with writing(one, name) as root:
        root["map"]["undone"] = True
    infos = one.undoInfo(0, 20, {"description": name})
    assert [i["description"] for i in infos] == [name], infos
    transaction.begin()
    one.undo(infos[0]["id"])
    transaction.commit()
    with writing(one) as root:
        assert "undone" not in root["map"]


@step
def metadata():
    manager = transaction.TransactionManager()
    connection = one.open(transaction_manager=manager)
    txn = manager.begin()
    txn.user = u"j\xfcrgen"
    txn.setExtendedInfo("place", u"K\xf6ln")
    txn.setExtendedInfo("raw", b"\xff")
    connection.root()["map"]["meta"] = 1
    manager.commit()
    connection.close()
    if not one.supportsUndo():
        return
    info = one.undoInfo(0, 1)[0]
    assert info["place"] == u"K\xf6ln", info
    assert info["raw"] == b"\xff", info
    name = u"j\xfcrgen"
    assert (name if isinstance(info["user_name"], type(name)) else name.encode("utf-8")) in info["user_name"], info
    history = one.history(b"\0" * 8, 5)
    assert history and len(history[0]["tid"]) == 8, history


@step
def counters_together():
    with writing(one) as root:
        root["counter"] = PersistentMapping(n=0)
    see(two, one).close()
    failures = []

    def add(db):
        try:
            count(db, "counter")
        except Exception as e:
            failures.append(e)
    threads = [threading.Thread(target=add, args=(db,)) for db in (one, two)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures, failures
    hear(one, two)
    hear(two, one)
    for db in (one, two):
        with writing(db) as root:
            assert root["counter"]["n"] == 100


@step
def others_commit_meanwhile():
    """Clients that write other objects are told of each other while they wait for an answer."""
    with writing(one) as root:
        for name in ("ones", "twos"):
            root[name] = PersistentMapping(n=0)
    see(two, one).close()

    def add(db, name):
        manager = transaction.TransactionManager()
        connection = db.open(transaction_manager=manager)
        for _ in range(200):
            manager.begin()
            connection.root()[name]["n"] += 1
            manager.commit()
        connection.close()
    threads = [threading.Thread(target=add, args=a) for a in ((one, "ones"), (two, "twos"))]
    for thread in threads:
        thread.daemon = True  # it may hang for ever
        thread.start()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive(), "a client hangs"


@step
def missing_object():
    try:
        one._storage.load(b"\x7f" * 8, "")
    except POSException.POSKeyError:
        pass
    else:
        raise AssertionError("found")


@step
def pack():
    one.pack()
    for wait in True, False:
        try:
            one.client.pack(time.time() + 86400, wait=wait)
        except Exception as error:
            assert "is in the future" in str(error), error
        else:
            raise AssertionError("packed to tomorrow")
    with writing(one) as root:
        assert len(root["tree"]) == 200


@step
def cache_of_yesterday():
    """What changed while a client was away is not taken from its cache."""
    with writing(one) as root:
        root["old"] = OOBTree([(i, PersistentMapping(n=0)) for i in range(50)])

    def values(db):
        manager = transaction.TransactionManager()
        connection = db.open(transaction_manager=manager)
        manager.begin()
        found = [connection.root()["old"][i]["n"] for i in range(50)]
        connection.close()
        return found
    away = connect("away", cache_size=1 << 20)
    assert values(away) == [0] * 50
    away.close()
    expected = [0] * 50
    for round in range(130):  # more than the server remembers
        with writing(one) as root:
            i = round * 7 % 40
            root["old"][i]["n"] = expected[i] = round
    back = connect("away", cache_size=1 << 20)
    assert values(back) == expected, (values(back), expected)
    back.close()


with writing(one) as root:
    root["together"] = PersistentMapping(n=0)
one.close()
two.close()
done()
