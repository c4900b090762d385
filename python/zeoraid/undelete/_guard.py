"""Refuses a transaction that takes a path, a catalog entry or a relation from live content.

The guard does not know what the command meant to do. It compares the records that the transaction
is about to commit, in every database, with those that they replace. A BTree node does not name its
owner, so a removed entry is only a suspect: it is looked up in the tree, the catalogs and the
intids, before and after the transaction. The work is proportional to the changed records.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any

import transaction
from Acquisition import aq_base
from OFS.SimpleItem import Item
from persistent import Persistent
from ZODB.Connection import Connection
from ZODB.POSException import POSKeyError
from ZODB.serialize import referencesf

from ._history import Database
from ._records import EXPORT_HINT
from ._relations import LINK, ends_of, links
from ._site import catalogs
from ._survey import Outdated, Survey
from ._text import Refused
from ._tree import (
    Path,
    Tree,
    attribute,
    children,
    dump,
    is_container,
    join,
    optional,
    split,
    utility,
)

NAMED = 5  # the losses that a refusal names


class Snapshot(Connection):  # type: ignore[misc]
    """Shows the state from which a connection's transaction started. A historical connection
    cannot, because it applies one tid to all mounted databases."""

    _storage: Any

    def __init__(self, live: Any, group: dict[str, Snapshot]) -> None:
        super().__init__(live.db(), live.db().getCacheSize())
        self._storage.release()
        self._storage = self._normal_storage = live._normal_storage
        self.live, self.opened, self.connections = live, live.opened, group
        group[live.db().database_name] = self

    def get_connection(self, database_name: str) -> Snapshot:
        found: Snapshot | None = self.connections.get(database_name)
        return found or Snapshot(self.live.get_connection(database_name), self.connections)

    def register(self, obj: Any) -> None:
        """Ignore a change that an object makes to itself while it is read."""


def is_node(obj: Any) -> bool:
    return type(obj).__module__.startswith("BTrees.") and type(obj).__name__.endswith(("BTree", "Bucket", "Set"))


def read_node(node: Any) -> tuple[list[tuple[Any, Any]], list[Any], Any]:
    """Return the entries in the record of a BTree node, its child nodes, and the next bucket."""
    state, kind = node.__getstate__(), type(node).__name__
    if state and "Tree" in kind:
        if len(state) > 1:
            return [], list(state[0][::2]), None
        state = state[0][0]  # a small tree contains its only bucket
    flat = state[0] if state else ()
    entries = [(key, None) for key in flat] if kind.endswith("Set") else list(zip(flat[::2], flat[1::2]))
    return entries, [], state[1] if state and len(state) > 1 else None


def fingerprint(value: Any) -> Any:
    """Return something that is equal for the same value in two connections."""
    if value is None or type(value) in (int, str):
        return value
    if issubclass(type(value), Persistent):
        return value._p_oid
    try:
        return dump(value)
    except (ValueError, RecursionError):  # a cycle
        return object()


def is_same(old: Any, new: Any) -> bool:
    """Report whether a value is certainly the same in two connections."""
    if type(old) is not type(new):
        return False
    if type(old) in (dict, tuple):  # indexes have many, and a wrong suspicion costs less than a pickle
        try:
            return bool(old == new)
        except Exception:  # noqa: BLE001  # the contents can be of any class
            return False
    return bool(fingerprint(old) == fingerprint(new))


class Changes:
    """The suspects in the records that the current transaction writes to one database, from a position of its savepoints on."""

    def __init__(self, old: Snapshot, start: int) -> None:
        self.old, self.new = old, old.live
        self.items: list[tuple[Any, str, Any]] = []  # holders, and the name and the item that each loses
        self.numbers: set[int] = set()  # which may be the ids of catalog entries, objects or relations
        self.objects: list[bytes] = []  # the changed objects that are not BTree nodes
        pending = self.new._savepoint_storage
        self.created = pending.creating
        unlinked: set[bytes] = set()
        linked: set[bytes] = set()
        for oid in [oid for oid, position in pending.index.items() if position >= start]:
            before, after = self.committed(oid), pending.load(oid)[0]
            if before == after:
                continue
            was, now = self.referenced(old, oid, before), self.referenced(self.new, oid, after)
            unlinked |= was - now
            linked |= now - was
            if before:
                self.compare(old.get(oid), self.new.get(oid))
            old.cacheGC()
            self.new.cacheGC()
        # A node that loses its parent is not written, but its entries are gone too.
        stack = list(unlinked - linked)
        while stack:
            if self.committed(oid := stack.pop()) and is_node(node := old.get(oid)):
                entries, nodes, _ = read_node(node)
                self.suspect(node, entries)
                stack.extend(below._p_oid for below in nodes if below._p_oid not in linked)

    def committed(self, oid: bytes) -> bytes:
        with suppress(POSKeyError):
            return b"" if oid in self.created else bytes(self.old._storage.load(oid)[0])
        return b""

    def referenced(self, connection: Any, oid: bytes, data: bytes) -> set[bytes]:
        if not data:
            return set()
        obj = connection.get(oid)
        return {node._p_oid for node in read_node(obj)[1]} if is_node(obj) else set(referencesf(data))

    def compare(self, old: Any, new: Any) -> None:
        if is_node(old):
            was, now = read_node(old)[0], self.entries(new)
        else:
            self.objects.append(old._p_oid)
            if not is_container(old) or attribute(old, "_tree") is not None:
                return
            was, now = list(children(old)), list(children(new))
        kept = {fingerprint(key): value for key, value in now} if was else {}
        self.suspect(old, [(key, value) for key, value in was if not is_same(value, kept.get(fingerprint(key), kept))])

    def entries(self, node: Any) -> list[tuple[Any, Any]]:
        """Return the entries of a node, with those that splits have moved to new nodes."""
        found, stack, seen = [], [node] if is_node(node) else [], set()
        while stack:
            entries, nodes, following = read_node(stack.pop())
            found += entries
            for other in filter(is_node, (*nodes, following)):
                if other._p_oid in self.created and other._p_oid not in seen:
                    seen.add(other._p_oid)
                    stack.append(other)
        return found

    def suspect(self, holder: Any, entries: Iterable[tuple[Any, Any]]) -> None:
        for key, value in entries:
            if type(key) is str and issubclass(type(value), Item):
                self.items.append((holder, key, value))
            self.numbers.update(n for n in (key, value) if type(n) is int and -(2**31) <= n < 2**31)


def flush() -> None:
    """Write the transaction's changes to a savepoint, which also frees memory."""
    if process := optional("Products.CMFCore.indexing", "processQueue"):
        process()
    transaction.savepoint(optimistic=True)


def positions(connection: Any) -> dict[str, int]:
    """Return the end of the savepoints in each database."""
    return {name: live._savepoint_storage.position for name, live in connection.connections.items() if live._savepoint_storage is not None}


class Guard:
    """Checks a transaction of the return of an item into container, at path.

    absent has the members that had no path when the transaction began.
    """

    def __init__(self, database: Database, survey: Survey, container: Any, path: Path, absent: Collection[bytes]) -> None:
        self.database, self.survey, self.container, self.path, self.absent = database, survey, container, path, absent
        self.snapshot = Snapshot(database.live, {})
        self.before = Tree(self.snapshot, database.mounts)

    def check(self, starts: dict[str, int]) -> None:
        """Raise Refused if live content would lose something. This must be the last step before the commit.

        starts has, for each database, the position in its savepoints up to which they have been checked.
        """
        flush()
        written = [name for name, live in self.database.live.connections.items() if live._savepoint_storage is not None]
        changes = [Changes(self.snapshot.get_connection(name), starts.get(name, 0)) for name in written]
        numbers = sorted({number for change in changes for number in change.numbers})
        losses = chain(*map(self.lost_paths, changes), self.lost_entries(numbers), self.lost_relations(changes, numbers))
        if found := list(islice(losses, NAMED + 1)):
            names = ", ".join(dict.fromkeys(found[:NAMED])) + ", and more" * (len(found) > NAMED)
            raise Refused(f"bringing back {join(self.path)} would remove {names}", EXPORT_HINT)

    def old(self, obj: Any) -> Any:
        """Return an object of the site as it was before the transaction."""
        obj = aq_base(obj)
        return self.snapshot.get_connection(obj._p_jar.db().database_name).get(obj._p_oid)

    def is_live(self, old: Any) -> bool:
        """Report whether an object is an item that had a path. One that the survey cannot know is assumed to."""
        if not issubclass(type(old), Item) or (old._p_jar is self.snapshot and old._p_oid in self.absent):
            return False
        if old._p_jar is not self.snapshot or old._p_oid in self.survey.items:
            return True
        return self.before.get(old._p_oid) is not None and bool(old._p_serial > self.survey.tid)

    def lost_paths(self, changes: Changes) -> Iterator[str]:
        now = self.database.now()
        for holder, name, item in changes.items:
            if changes.old is not self.snapshot:
                yield f"the item {name} of the database {changes.old.db().database_name}"
                continue
            holder._p_activate()
            containers = self.survey.items[item._p_oid]
            if holder._p_serial > self.survey.tid or not all(map(self.before.chain, containers)):
                raise Outdated
            for path in ((*container, name) for container in containers):
                if self.before.holds(path, item._p_oid) and not now.holds(path, item._p_oid):
                    yield join(path)

    def lost_entries(self, numbers: list[int]) -> Iterator[str]:
        for catalog in catalogs(self.container):
            if catalog.getPhysicalPath() == self.path:  # it is the item that returns
                continue
            old, new = self.old(catalog)._catalog, catalog._catalog
            for rid in numbers:
                path = old.paths.get(rid)
                if path is not None and not found_by(old, path) <= found_by(new, path) and not self.is_stale(path):
                    yield f"the entry of {path} in {join(catalog.getPhysicalPath())}"
                self.snapshot.cacheGC()

    def is_stale(self, entry: str) -> bool:
        """Report whether a catalog entry was left behind at a path to which content returns."""
        path = split(entry)
        if path[: len(self.path)] == self.path:
            return not self.before.chain(self.path)
        return not self.before.chain(path) and bool(self.database.now().chain(path))

    def lost_relations(self, changes: list[Changes], numbers: list[int]) -> Iterator[str]:
        intids, relations = utility("zope.intid.interfaces", "IIntIds"), utility("zc.relation.interfaces", "ICatalog")
        if intids is None:
            return
        old_intids = self.old(intids)

        def live(intid: int | None) -> bool:
            return intid is not None and self.is_live(getattr(old_intids.refs.get(intid), "object", None))

        def describe(name: str, source: int, target: int) -> str:
            start, end = (getattr(old_intids.refs[intid], "path", intid) for intid in (source, target))
            return f"the relation {name} from {start} to {end}"

        for number in numbers:
            registered = registration(old_intids, number) <= registration(intids, number)
            if not registered and live(number):
                yield f"the intid of {getattr(old_intids.refs[number], 'path', number)}, on which its relations depend"
            if relations is not None:
                name, source, target = ends = ends_of(self.old(relations), number)
                lost = (not registered or ends != ends_of(relations, number)) and live(source) and live(target)
                # The relation of a link only follows the text, in which the link may now lead to what has returned.
                if lost and (name != LINK or target in links(intids.queryObject(source))):
                    yield describe(*ends)
        # A field holds its relations itself, whether or not the catalog has them.
        kind = optional("z3c.relationfield", "RelationValue")
        for change in changes if kind else ():
            for oid in change.objects:
                if issubclass(type(old := change.old.get(oid)), kind):
                    ends = stored_ends(old)
                    if ends != stored_ends(change.new.get(oid)) and live(ends[1]) and live(ends[2]):
                        yield describe(*ends)


def found_by(catalog: Any, path: str) -> set[str]:
    """Return the ways in which a catalog finds an entry: by its path, in the path index, and by its UID."""
    rid = catalog.uids.get(path)
    if rid is None or catalog.paths.get(rid) != path or rid not in catalog.data:
        return set()
    ways = {"entry"}
    if rid in getattr(catalog.indexes.get("path"), "_unindex", ()):
        ways.add("path")
    index = catalog.indexes.get("UID")
    if (uid := getattr(index, "_unindex", {}).get(rid)) is not None:
        rids = index._index.get(uid, ())
        if rid == rids if isinstance(rids, int) else rid in rids:
            ways.add(f"UID {uid}")
    return ways


def registration(intids: Any, intid: int) -> set[tuple[str, bytes]]:
    """Return the directions in which an intid and its object find each other."""
    key = intids.refs.get(intid)
    if not hasattr(key, "object"):
        return set()
    return {("object", key.object._p_oid), *([("id", key.object._p_oid)] if intids.ids.get(key) == intid else [])}


def stored_ends(relation: Any) -> tuple[Any, ...]:
    return tuple(attribute(relation, name) for name in ("from_attribute", "_from_id", "to_id"))
