"""Finds deletions in the history of a database.

A deletion is an item that had a path before a transaction and has none after it. Descriptions play
no part: they differ between user interfaces, and scripts leave none.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Any, cast

import transaction
from Acquisition import aq_base
from App.config import getConfiguration
from OFS.SimpleItem import Item
from ZODB.POSException import POSKeyError, ReadConflictError
from ZODB.serialize import referencesf
from ZODB.utils import get_pickle_metadata, p64, u64, z64

from ._address import declares
from ._tree import (
    CONTAINERS,
    Path,
    Tree,
    attribute,
    child,
    children,
    is_container,
    split,
    walk,
)

MINUTE = 1 << 32  # as a difference of tids
BATCH = 100  # transactions, or records, that are read at a time
SOURCE_HINT = "after a pack, -source must name the archive of the database that held it"


@dataclass
class Database:
    """One of Zope's databases, and the database from which its past is read."""

    live: Any  # a connection
    past: Any  # a ZODB.DB
    mounts: dict[Path, bytes]  # the oids of the objects at which it is mounted

    def now(self) -> Tree:
        return Tree(self.live, self.mounts)

    @contextmanager
    def before(self, tid: bytes) -> Iterator[Tree]:
        manager = transaction.TransactionManager()
        connection = self.past.open(manager, before=tid)
        try:
            yield Tree(connection, self.mounts)
        finally:
            manager.abort()
            connection.close()


@dataclass
class Deletion:
    database: Database
    tid: bytes
    user: str
    oid: bytes
    path: Path
    title: str
    items: int
    together: Collection[bytes] = ()  # the contents of all deletions that return in the same command


def following(tid: bytes) -> bytes:
    return bytes(p64(u64(tid) + 1))


def contents_of(deletion: Deletion) -> dict[Path, bytes]:
    """Return the oids of a deleted item and of everything in it, by their paths."""
    with deletion.database.before(deletion.tid) as before:
        return {path: item._p_oid for top in before.chain(deletion.path)[-1:] for path, item in walk(deletion.path, top)}


def databases(app: Any) -> list[Database]:
    """Return the main database and the mounted ones that have a history."""
    transaction.abort()
    transaction.begin()
    found: dict[str, Database] = {}
    for path in sorted({"/", *getConfiguration().dbtab.mount_paths}):
        top = aq_base(app.unrestrictedTraverse(path, None))
        if top is not None and hasattr(top._p_jar.db().storage, "iterator"):
            db = top._p_jar.db()
            mounts = found.setdefault(db.database_name, Database(top._p_jar, db, {})).mounts
            if db is not app._p_jar.db() or path == "/":  # otherwise it is not mounted
                mounts[split(path)] = top._p_oid
    return list(found.values())


def is_subclass(module: str, name: str, bases: tuple[type, ...]) -> bool:
    # Zope has imported its products. The names can also come from text, so nothing is imported here.
    found = getattr(sys.modules.get(module), name, None)
    return isinstance(found, type) and issubclass(found, bases)


def mentions_items(data: bytes) -> bool:
    """Report whether a record names the class of an item, as it does in a reference to one."""
    for text, name in re.findall(rb"(c[\w.]{1,200})\n(\w{1,200})\n", data):
        # The module follows the opcode c, but the bytes before that can look like a name too.
        modules = (text[match.end() :].decode() for match in re.finditer(b"c", text))
        if any(is_subclass(module, name.decode(), (Item,)) for module in modules):
            return True
    return False


def leaf_items(node: Any) -> list[tuple[Any, Any]]:
    """Return the keys and values in the record of a bucket or a BTree."""
    state = node.__getstate__() if node is not None else None
    if state and type(node).__name__.endswith("BTree"):
        state = state[0][0] if len(state) == 1 else None  # a larger tree has its items in buckets
    return list(zip(state[0][::2], state[0][1::2])) if state else []


def held_items(tree: Tree, holders: list[bytes]) -> dict[bytes, tuple[bytes, str]]:
    """Return the holder and the name of each item that one of these containers or buckets holds."""
    held = {}
    for oid in holders:
        holder = tree.get(oid)
        for name, item in children(holder) if is_container(holder) else leaf_items(holder):
            if isinstance(name, str) and issubclass(type(item), Item) and item._p_oid:
                held[item._p_oid] = oid, name
    return held


def read_records(txn: Any) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the oid and the data of each record of a transaction."""
    records = iter(txn)
    server = getattr(getattr(records, "_storage", None), "_server", None)
    if not (hasattr(server, "io_call") and hasattr(server, "call_sync_co") and hasattr(records, "_riid")):
        yield from ((record.oid, record.data) for record in records)
        return
    client, arguments = cast(Any, server), (records._riid,)

    # ZEO needs a call for each record. Within its I/O thread, these take half the time.
    async def fetch() -> list[Any]:
        batch: list[Any] = []
        while len(batch) < BATCH and None not in batch[-1:]:
            batch.append(await client.call_sync_co("iterator_record_next", arguments, client.timeout))
        return batch

    while True:
        for record in client.io_call(fetch()):
            if record is None:
                return
            yield record[0], record[2]


class Change:
    """The records of a transaction that matter for deletions."""

    def __init__(self, database: Database, txn: Any) -> None:
        self.database, self.tid = database, txn.tid
        user = txn.user.decode(errors="replace") if isinstance(txn.user, bytes) else txn.user
        self.user = user.split(" ", 1)[-1].strip()  # Zope puts the path of the user folder first
        self.records = 0
        self.holders: list[bytes] = []  # containers, and buckets that may belong to one
        self.indexes: list[bytes] = []  # buckets in which a catalog may keep paths
        self.unlinks = False
        for oid, data in read_records(txn):
            self.records += 1
            if data:
                self.add(oid, data)

    def add(self, oid: bytes, data: bytes) -> None:
        module, name = get_pickle_metadata(data)
        if name in ("OIBucket", "OIBTree"):
            self.indexes.append(oid)
            return
        if name in ("OOBucket", "OOBTree"):
            # An emptied bucket is short, and mentions no items. Other buckets are mostly indexes.
            if len(data) > 120 and not mentions_items(data):
                return
        elif not is_subclass(module, name, CONTAINERS):
            return
        self.holders.append(oid)
        if not self.unlinks and (old := self.database.past.storage.loadBefore(oid, self.tid)):
            self.unlinks = mentions_items(old[0]) and not set(referencesf(old[0])) <= set(referencesf(data))

    def deletions(self) -> list[Deletion]:
        if not self.unlinks:
            return []
        with self.database.before(self.tid) as before, self.database.before(following(self.tid)) as after:
            old, new = held_items(before, self.holders), held_items(after, self.holders)
            gone = self.paths(before, {oid: old[oid][1] for oid in old.keys() - new.keys()})
            # An item may have been moved into a folder that was then deleted, or into a recycle bin.
            moved = {oid: old[oid][1] for oid in old.keys() & new.keys() if old[oid] != new[oid]}
            if moved := {oid: name for oid, name in moved.items() if gone or may_be_removed(after.get(oid), new[oid][1])}:
                moved_from = self.paths(before, moved)
                left = {oid: new[oid][1] for oid, path in moved_from.items() if not after.holds(path, oid)}
                gone.update({oid: moved_from[oid] for oid in left.keys() - self.paths(after, left).keys()})
            paths = set(gone.values())
            return [
                self.describe(before.get(oid), path)
                for oid, path in sorted(gone.items(), key=lambda entry: entry[1])
                # The contents of a deleted folder return with it.
                if not any(path[:n] in paths for n in range(len(path)))
                and not after.holds(path, oid)
                and not is_superseded(before.get(oid), path, after)
            ]

    def paths(self, tree: Tree, names: dict[bytes, str]) -> dict[bytes, Path]:
        """Return the paths of those items that have one, given their oids and names."""
        found: dict[bytes, Path] = {}
        wanted = {name: [oid for oid in names if names[oid] == name] for name in set(names.values())}
        # The transaction has also changed the catalog's entries for them, which saves a search.
        for index in self.indexes if names else ():
            for key, _ in leaf_items(tree.get(index)):
                if isinstance(key, str) and key.startswith("/"):
                    path = split(key)
                    # Of several paths, prefer that of the container from which the item was deleted.
                    for oid in wanted.get(path[-1], ()):
                        if tree.holds(path, oid) and (oid not in found or tree.chain(path)[-2]._p_oid in self.holders):
                            found[oid] = path
        # Portlets and other items outside the tree would cost a search of all of it.
        missing = {oid for oid in names.keys() - found.keys() if not is_outside(tree.get(oid))}
        for path, item in tree.walk() if missing else ():
            if item._p_oid in missing:
                found[item._p_oid] = path
                missing.remove(item._p_oid)
                if not missing:
                    break
        return found

    def describe(self, item: Any, path: Path) -> Deletion:
        title = attribute(item, "title", "")
        title = title.decode(errors="replace") if isinstance(title, bytes) else str(title or "")
        return Deletion(self.database, self.tid, self.user, item._p_oid, path, title, sum(1 for _ in walk(path, item)))


def is_superseded(item: Any, path: Path, after: Tree) -> bool:
    """Report whether Plone has removed an item because another one has taken over its contents."""
    if path == ("", "acl_users"):  # the first site converts Zope's user folder
        return bool(after.chain(path))
    # A check-in removes the mark of a working copy. A canceled check-out, which discards work, leaves it.
    left = after.get(item._p_oid) if declares(item, "IWorkingCopy") else None
    return left is not None and not declares(left, "IWorkingCopy")


def may_be_removed(item: Any, key: str) -> bool:
    """Report whether an item that a BTree or a container holds under a new key may have no path."""
    parent = attribute(item, "__parent__", ())
    return attribute(item, "id") != key or parent is None or (is_container(parent) and child(parent, key) is not item)


def is_outside(item: Any) -> bool:
    """Report whether an item is missing, or belongs to something other than a Zope container."""
    if item is None:
        return True
    parent = attribute(item, "__parent__")
    return parent is not None and not is_container(parent)


def transactions(database: Database, first: bytes, last: bytes) -> Iterator[Any]:
    iterator = database.past.storage.iterator(first, last)
    try:
        yield from iterator
    finally:
        getattr(iterator, "close", lambda: None)()


def in_transaction(database: Database, tid: bytes) -> list[Deletion]:
    changes = [Change(database, txn) for txn in transactions(database, tid, tid) if txn.status != "p"]
    return [deletion for change in changes for deletion in change.deletions()]


class Search:
    """Yields the deletions in a period, newest first, until it has read a number of records."""

    def __init__(self, database: Database, since: bytes = z64, until: bytes | None = None, budget: float = inf) -> None:
        self.database, self.since, self.budget = database, u64(since), budget
        last = database.past.storage.lastTransaction()
        self.until = u64(min(last, until or last))
        self.stopped: bytes | None = None  # the oldest transaction read, if the budget has ended the search
        self.packed = False  # whether a pack has ended it

    def batches(self) -> Iterator[list[bytes]]:
        # Storages iterate only forwards, so go back in growing steps.
        last, step = self.until, MINUTE
        while last >= self.since and not self.packed:
            first, tids = max(last - step, self.since), []
            for txn in transactions(self.database, p64(first), p64(last)):
                if txn.status == "p":
                    self.packed = True
                else:
                    tids.append(txn.tid)
            for end in range(len(tids), 0, -BATCH):
                yield tids[max(end - BATCH, 0) : end]
            last, step = first - 1, step * 2 if len(tids) < 10 * BATCH else step

    def __iter__(self) -> Iterator[Deletion]:
        oldest = None
        for tids in self.batches():
            if self.budget <= 0:
                self.stopped = oldest
                return
            changes = [Change(self.database, txn) for txn in transactions(self.database, tids[0], tids[-1])]
            for change in reversed(changes):
                self.budget -= change.records + 1
                yield from change.deletions()
            oldest = tids[0]


def revisions(database: Database, oid: bytes) -> Iterator[bytes]:
    """Yield the tids of an object's revisions, newest first."""
    done, size = following(database.past.storage.lastTransaction()), 64
    while True:
        try:
            history = database.past.storage.history(oid, size)
        except KeyError:
            return
        for entry in history:
            if entry["tid"] < done:
                done = entry["tid"]
                yield done
        if len(history) < size:
            return
        size *= 8


def occupants(database: Database, path: Path) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the oid of each item that has had a path, and the tid at which it left, newest first.

    This reads only the histories of the containers on the path, however busy the site is.
    """
    if path in database.mounts:
        yield database.mounts[path], None
    if path in database.mounts or len(path) < 2:
        return
    seen = set()
    for oid, left in occupants(database, path[:-1]):
        if oid in seen:
            continue
        seen.add(oid)
        with database.before(left or following(database.past.storage.lastTransaction())) as tree:
            container = tree.get(oid)
            if not is_container(container):
                continue
            # A BTree folder itself need not change with its contents, but its counter does.
            counter = attribute(container, "_count")
            watched = getattr(counter, "_p_oid", None) or oid
        newer = occupant(database, oid, path[-1], following(database.past.storage.lastTransaction()))
        if newer:
            yield newer, None
        for tid in revisions(database, watched):
            older = occupant(database, oid, path[-1], tid)
            if older and older != newer:
                yield older, tid
            newer = older


def occupant(database: Database, container: bytes, name: str, tid: bytes) -> bytes | None:
    """Return the oid of the item that had a name in a container before a transaction."""
    with database.before(tid) as tree:
        try:
            return getattr(child(tree.get(container), name), "_p_oid", None)
        except (POSKeyError, ReadConflictError):  # packed
            return None


def at_path(database: Database, path: Path) -> Iterator[Deletion]:
    for oid, tid in occupants(database, path):
        if tid:
            yield from (deletion for deletion in in_transaction(database, tid) if deletion.oid == oid)


def newest(searches: Iterable[Iterable[Deletion]], oid: bytes | None = None) -> Deletion | None:
    found = (next((deletion for deletion in search if oid in (None, deletion.oid)), None) for search in searches)
    return max(filter(None, found), key=lambda deletion: deletion.tid, default=None)
