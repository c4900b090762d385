"""Enters items into a site's catalog, with values that may have been computed before the transaction."""

from __future__ import annotations

import io
from contextlib import suppress
from typing import Any

from Acquisition import aq_base
from persistent import Persistent
from ZODB._compat import PersistentPickler
from zope.component import getUtilitiesFor, queryMultiAdapter

from ._tree import Path, join, optional, split

INHERITED = {"allowedRolesAndUsers", "is_default_page", "getObjPositionInParent"}  # these change with the containers


def is_plain(value: Any) -> bool:
    """Report whether a value can outlive the transaction that has computed it."""
    if value is None or type(value) in (str, int, bool):
        return True
    persistent: list[Any] = []

    def note(obj: Any) -> int | None:
        persistent.extend([obj] * issubclass(type(obj), Persistent))
        return len(persistent) or None

    PersistentPickler(note, io.BytesIO(), 3).dump(value)
    return not persistent


class Indexer:
    """Computing the values takes more time than storing them, and cannot conflict. So a busy site gets them ahead."""

    def __init__(self) -> None:
        self.prepared: dict[Path, tuple[tuple[bytes, bytes], dict[str, Any]]] = {}  # with the oid and the serial

    def wrap(self, catalog: Any, obj: Any) -> Any:
        interface = optional("Products.CMFCore.interfaces", "IIndexableObject")
        return queryMultiAdapter((obj, catalog), interface) if interface and not interface.providedBy(obj) else None

    def prepare(self, catalog: Any, obj: Any) -> None:
        """Compute what the catalog will read from an object. The transaction must be aborted afterwards."""
        path, base = obj.getPhysicalPath(), aq_base(obj)
        if join(path) in catalog._catalog.uids or (wrapper := self.wrap(catalog, obj)) is None:
            return
        names = set(catalog.schema())
        for index in catalog.getIndexObjects():
            names.update(getattr(aq_base(index), "getIndexSourceNames", tuple)())
        values, changed = {}, base._p_jar._registered_objects
        for name in sorted(names - INHERITED):
            with suppress(Exception):  # the catalog will meet the same error, and knows which ones to ignore
                count, value = len(changed), getattr(wrapper, name)
                result = value() if callable(value) else value
                if len(changed) == count and is_plain(result):  # a side effect would be lost
                    values[name] = (lambda result=result: result) if callable(value) else result
        self.prepared[path] = (base._p_oid, base._p_serial), values

    def index(self, catalog: Any, obj: Any) -> None:
        """Index an object without changing its date, which Plone's reindexObject would set."""
        path, base, source = obj.getPhysicalPath(), aq_base(obj), obj
        state, values = self.prepared.get(path, (None, {}))
        # An entry shows that an editor has worked on the item, and perhaps changed only a part of it.
        if state == (base._p_oid, base._p_serial) and not base._p_changed and join(path) not in catalog._catalog.uids:
            source = self.wrap(catalog, obj)
            getattr(source, "__dict__", {}).update(values)
        catalog.catalog_object(source, join(path))
        self.index_elsewhere(obj)

    def index_elsewhere(self, obj: Any) -> None:
        """Pass an object to external search engines, as the indexing queue does."""
        interface = optional("Products.CMFCore.interfaces", "IIndexQueueProcessor")
        own = optional("Products.CMFCore.interfaces", "IPortalCatalogQueueProcessor")
        for _, processor in getUtilitiesFor(interface) if interface else ():
            if not own.providedBy(processor):
                optional("Products.CMFCore.indexing", "getQueue")().hook()  # it commits or aborts each processor
                processor.begin()
                processor.index(obj, None)


def uid_of(obj: Any) -> str | None:
    """Return an object's UID. In shared contents, it depends on the path."""
    adapter = optional("plone.uuid.interfaces", "IUUID")
    return adapter(obj, None) if adapter else None


def rival(catalog: Any, uid: str | None, path: Path) -> str | None:
    """Return another path at which a catalog has a live item with a UID."""
    index = catalog._catalog.indexes.get("UID")
    rids = index._index.get(uid, ()) if uid and index is not None else ()
    for other in filter(None, map(catalog._catalog.paths.get, [rids] if isinstance(rids, int) else rids)):
        obj = catalog.unrestrictedTraverse(other, None) if split(other) != path else None
        if obj is not None and obj.getPhysicalPath() == split(other) and uid_of(obj) == uid:
            return str(other)
    return None
