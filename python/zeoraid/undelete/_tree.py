"""Reads Zope's tree of containers, in the present or the past.

Items do not know their container, so a path can only be found from the top. Nothing here uses
acquisition, which could return an object from elsewhere or open a mounted database.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from importlib import import_module
from typing import Any, Tuple

from Acquisition import aq_base
from OFS.ObjectManager import ObjectManager
from persistent import Persistent
from ZODB._compat import PersistentPickler
from ZODB.broken import Broken
from ZODB.POSException import POSKeyError, ReadConflictError
from zope.component import queryUtility

Path = Tuple[str, ...]  # as from getPhysicalPath: the root is ("",)


@lru_cache(maxsize=None)
def optional(module: str, name: str) -> Any:
    """Return a name from a package that Zope does not require, or None."""
    try:
        return getattr(import_module(module), name)
    except ImportError:
        return None


def utility(module: str, interface: str) -> Any:
    found = optional(module, interface)
    return queryUtility(found) if found else None


BTREE_FOLDERS = tuple(filter(None, [optional("Products.BTreeFolder2.BTreeFolder2", "BTreeFolder2Base")]))
CONTAINERS = (ObjectManager, *BTREE_FOLDERS)


def join(path: Path) -> str:
    return "/".join(path) or "/"


def split(path: str) -> Path:
    return ("", *filter(None, path.split("/")))


def is_within(path: Path, top: Path) -> bool:
    return path[: len(top)] == top


def attribute(obj: Any, name: str, default: Any = None) -> Any:
    """Return an attribute that is stored in the object itself."""
    obj._p_activate()
    return obj.__dict__.get(name, default)


def dump(value: Any) -> bytes:
    """Return a pickle that is the same for equal values in different connections."""
    out = io.BytesIO()
    pickler = PersistentPickler(lambda obj: obj._p_oid if issubclass(type(obj), Persistent) else None, out, 3)
    pickler.fast = True  # otherwise the result depends on which equal values are identical
    pickler.dump(value)
    return out.getvalue()


def missing_class(obj: Any) -> str | None:
    """Return an explanation if an object's class cannot be imported."""
    kind = type(obj)
    return f"this Python cannot import the class {kind.__module__}.{kind.__name__}" if issubclass(kind, Broken) else None


def is_container(obj: Any) -> bool:
    return issubclass(type(obj), CONTAINERS)  # isinstance can load the object


def children(container: Any) -> Iterator[tuple[str, Any]]:
    if not is_container(container):
        return
    if isinstance(container, BTREE_FOLDERS):
        items = (attribute(container, "_tree") or {}).items()
    else:
        items = [(entry["id"], attribute(container, entry["id"])) for entry in container._objects]
    for name, item in items:
        if getattr(item, "_p_jar", None) is container._p_jar:
            yield name, item


def child(container: Any, name: str) -> Any:
    """Return the item with that name, or None."""
    if not is_container(container):
        return None
    if isinstance(container, BTREE_FOLDERS):
        item = (attribute(container, "_tree") or {}).get(name)
    else:
        item = attribute(container, name) if any(entry["id"] == name for entry in container._objects) else None
    return item if hasattr(item, "_p_oid") else None


def walk(path: Path, top: Any, visit: Callable[[Path, Any], None] | None = None) -> Iterator[tuple[Path, Any]]:
    """Yield top and everything in it, each container before its contents.

    Only containers are loaded, and visit is called with each while it is.
    """
    yield path, top
    queue, seen = deque([(path, top)]), {top._p_oid}
    while queue:
        path, container = queue.popleft()
        if visit and is_container(container):
            visit(path, container)
        for name, item in children(container):
            yield (*path, name), item
            if is_container(item) and item._p_oid not in seen:
                seen.add(item._p_oid)
                queue.append(((*path, name), item))
        top._p_jar.cacheGC()


class Tree:
    """The part of the tree that one connection holds."""

    def __init__(self, connection: Any, mounts: dict[Path, bytes]) -> None:
        self.connection = connection
        self.tops = {path: top for path, oid in mounts.items() if (top := self.get(oid)) is not None}

    def get(self, oid: bytes) -> Any:
        """Return an object, or None if it does not exist at this time."""
        try:
            obj = self.connection.get(oid)
            if obj._p_changed is None:
                self.connection._storage.load(oid)  # unlike an activation, this logs no error
                obj._p_activate()
        except (POSKeyError, ReadConflictError):
            return None
        return obj

    def state_of(self, obj: Any) -> Any:
        """Return an object of another connection as it is in this one, or None if it is not in this database."""
        jar = getattr(aq_base(obj), "_p_jar", None)
        if jar is None or jar.db().database_name != self.connection.db().database_name:
            return None
        return self.get(aq_base(obj)._p_oid)

    def chain(self, path: Path) -> list[Any]:
        """Return the objects from the top down to path, or nothing if the path does not exist."""
        for start, top in self.tops.items():
            if path[: len(start)] == start:
                found = [top]
                for name in path[len(start) :]:
                    found.append(child(found[-1], name))
                if found[-1] is not None:
                    return found
        return []

    def holds(self, path: Path, oid: bytes) -> bool:
        return any(obj._p_oid == oid for obj in self.chain(path)[-1:])

    def walk(self, visit: Callable[[Path, Any], None] | None = None) -> Iterator[tuple[Path, Any]]:
        for path, top in self.tops.items():
            yield from walk(path, top, visit)
