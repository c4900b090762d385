"""Records where the items of a database are now, because an object does not know its containers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from copy import copy
from typing import Any

import transaction
from BTrees.LLBTree import LLBTree
from ZODB.utils import p64, u64

from ._history import Database
from ._progress import Progress
from ._tree import Path, Tree, attribute, child, children, is_container

QUIET = 20_000  # the items that a survey reads before it shows progress


class Outdated(Exception):
    """Items were moved or brought back after the survey."""


class Holders:
    """The paths of the containers that hold each oid. An oid with one container takes about 30 bytes."""

    def __init__(self, base: Holders | None = None) -> None:
        self.base = base  # has further paths
        self.paths: list[Path] = []
        self.first = LLBTree()  # positions in self.paths
        self.others: dict[bytes, list[int]] = {}

    def add(self, oid: bytes, container: Path) -> None:
        if self.paths[-1:] != [container]:
            self.paths.append(container)
        if not self.first.insert(u64(oid), len(self.paths) - 1):
            self.others.setdefault(oid, []).append(len(self.paths) - 1)

    def own(self, oid: bytes) -> list[Path]:
        return [self.paths[n] for n in (self.first[u64(oid)], *self.others.get(oid, ()))] if u64(oid) in self.first else []

    def __contains__(self, oid: bytes) -> bool:
        return u64(oid) in self.first or (self.base is not None and oid in self.base)

    def __getitem__(self, oid: bytes) -> list[Path]:
        return [*(self.base[oid] if self.base else ()), *self.own(oid)]

    def merged(self) -> Holders:
        """Add the paths to the base, and return that."""
        if self.base is None:
            return self
        for oid in map(p64, self.first):
            for path in self.own(oid):
                self.base.add(oid, path)
        return self.base


class Survey:
    """The tree at one moment.

    This reads every container, so it precedes the transaction, which would otherwise be long
    enough to conflict with every editor.
    """

    def __init__(self, database: Database, progress: Progress) -> None:
        transaction.begin()
        self.tid = database.live.db().lastTransaction()
        transaction.begin()  # the state that is read now includes self.tid
        self.items = Holders()
        self.parts = Holders()  # the attributes of containers, such as the BTree with their items
        for count, (path, item) in enumerate(database.now().walk(self.add_parts)):
            self.items.add(item._p_oid, path[:-1])
            if count >= QUIET:
                progress.show("searching the site", count)

    def add_parts(self, path: Path, container: Any) -> None:
        container._p_activate()
        for name, value in container.__dict__.items():
            if name != "__parent__" and hasattr(type(value), "_p_jar") and value._p_jar is container._p_jar:
                self.parts.add(value._p_oid, path)

    def including(self, items: Iterable[tuple[Path, Any]]) -> Survey:
        """Return the survey as it will be once these items have returned. This one does not change."""
        survey = copy(self)
        survey.items, survey.parts = Holders(self.items), Holders(self.parts)
        for path, item in items:
            survey.items.add(item._p_oid, path[:-1])
            if is_container(item):
                survey.add_parts(path, item)
            item._p_jar.cacheGC()
        return survey

    def merge(self) -> None:
        """Make the items of including a part of the original survey."""
        self.items, self.parts = self.items.merged(), self.parts.merged()

    def path(self, now: Tree, oid: bytes) -> Path | None:
        """Return a path of an item, or None if it had none. Raise Outdated if it has left its container."""
        for path, top in now.tops.items():
            if top._p_oid == oid:
                return path
        containers = self.items[oid]
        item = now.get(oid) if containers else None
        if item is not None:
            holders = [(path, holder) for path in containers for holder in now.chain(path)[-1:]]
            for path, holder in holders:
                name = attribute(item, "id")
                if isinstance(name, str) and child(holder, name) is item:
                    return (*path, name)
            for path, holder in holders:  # it does not know its name
                for name, other in children(holder):
                    if other is item:
                        return (*path, name)
        if containers:
            raise Outdated
        return None

    def aliases(self, now: Tree, path: Path) -> Iterator[Path]:
        """Yield the other paths of an item, which it has because a container above it shares its contents."""
        for depth, container in enumerate(reversed(now.chain(path[:-1])), 1):
            if (tree := attribute(container, "_tree")) is not None:
                for other in self.parts[tree._p_oid]:
                    if other != path[:-depth] and any(attribute(obj, "_tree") is tree for obj in now.chain(other)[-1:]):
                        yield (*other, *path[-depth:])


def pin(now: Tree, path: Path) -> Any:
    """Return the container at a path. The commit fails if its items change meanwhile, or those of one above."""
    containers = now.chain(path)
    if not containers:
        raise Outdated
    for container in containers:
        for obj in container, attribute(container, "_count"):
            if hasattr(obj, "_p_oid"):
                obj._p_activate()
                now.connection.readCurrent(obj)
    return containers[-1]
