"""Records where the items of a database are now, because an object does not know its containers."""

from __future__ import annotations

from typing import Any

import transaction
from BTrees.LLBTree import LLBTree
from ZODB.utils import u64

from ._history import Database
from ._tree import Path


class Outdated(Exception):
    """Items were moved or brought back after the survey."""


class Holders:
    """The paths of the containers that hold each oid. An oid with one container takes about 30 bytes."""

    def __init__(self) -> None:
        self.paths: list[Path] = []
        self.first = LLBTree()  # positions in self.paths
        self.others: dict[bytes, list[int]] = {}

    def add(self, oid: bytes, container: Path) -> None:
        if self.paths[-1:] != [container]:
            self.paths.append(container)
        if not self.first.insert(u64(oid), len(self.paths) - 1):
            self.others.setdefault(oid, []).append(len(self.paths) - 1)

    def __contains__(self, oid: bytes) -> bool:
        return u64(oid) in self.first

    def __getitem__(self, oid: bytes) -> list[Path]:
        return [self.paths[n] for n in (self.first[u64(oid)], *self.others.get(oid, ()))] if oid in self else []


class Survey:
    """The tree at one moment. paths has a path for each of the wanted oids that is in it.

    This reads every container, so it precedes the transaction, which would otherwise be long
    enough to conflict with every editor.
    """

    def __init__(self, database: Database, wanted: set[bytes]) -> None:
        transaction.begin()
        self.tid = database.live.db().lastTransaction()
        transaction.begin()  # the state that is read now includes self.tid
        self.items = Holders()
        self.parts = Holders()  # the attributes of containers, such as the BTree with their items
        self.paths: dict[bytes, Path] = {}
        for path, item in database.now().walk(self.add_parts):
            self.items.add(item._p_oid, path[:-1])
            if item._p_oid in wanted:
                self.paths.setdefault(item._p_oid, path)

    def add_parts(self, path: Path, container: Any) -> None:
        container._p_activate()
        for name, value in container.__dict__.items():
            if name != "__parent__" and hasattr(type(value), "_p_jar") and value._p_jar is container._p_jar:
                self.parts.add(value._p_oid, path)
