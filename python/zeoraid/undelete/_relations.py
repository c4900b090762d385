"""Reads and repairs intids and relations."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from Acquisition import aq_base

from ._tree import attribute, optional, utility

LINK = "isReferencing"  # the name of the relations that Plone derives from links in text


def source_of(relations: Any, token: int) -> int:
    """Return the intid of the item from which a catalog has a relation, or 0."""
    return next(iter(relations.getValueTokens("from_id", token) or ()), 0)


def ends_of(relations: Any, token: int) -> tuple[Any, ...]:
    """Return the name, the source and the target with which a catalog has a relation."""
    return tuple(next(iter(relations.getValueTokens(name, token) or ()), None) for name in ("from_attribute", "from_id", "to_id"))


def addresses(source: Any) -> list[str]:
    """Return the links in an item's text."""
    adapter = optional("plone.app.linkintegrity.interfaces", "IRetriever")
    retriever = adapter(source, None) if adapter else None
    return [] if retriever is None else list(retriever.retrieveLinks())


def links(source: Any) -> set[int]:
    """Return the intids of the items to which an item's text links."""
    found: set[int] = set()
    for address in addresses(source):
        with suppress(KeyError, AttributeError):  # it leads to a stale catalog entry
            relations = optional("plone.app.linkintegrity.handlers", "getObjectsFromLinks")(source, [address])
            found.update(relation.to_id for relation in relations)
    return found


def held(item: Any, name: str | None) -> list[Any]:
    """Return the relations in a field of an item."""
    kind, value = optional("z3c.relationfield", "RelationValue"), attribute(aq_base(item), name or "")
    values = value if isinstance(value, (list, tuple)) or type(value).__name__ == "PersistentList" else [value]
    return [aq_base(value) for value in values if kind and issubclass(type(aq_base(value)), kind)]


def intid_in(intids: Any, item: Any) -> int | None:
    """Return the intid of an item that may have no path, as the utility's own lookup needs."""
    kind = optional("five.intid.keyreference", "KeyReferenceToPersistent") or optional("zope.keyreference.persistent", "KeyReferenceToPersistent")
    key = kind.__new__(kind)
    key.object, key.oid, key.dbname = item, item._p_oid, item._p_jar.db().database_name
    found: int | None = intids.ids.get(key)
    return found


class Relations:
    """The intids and the relation catalog of the current site. Both are None in a Zope without them."""

    def __init__(self) -> None:
        self.intids = utility("zope.intid.interfaces", "IIntIds")
        self.catalog = utility("zc.relation.interfaces", "ICatalog")

    def tokens(self, **query: int | None) -> list[int]:
        return list(self.catalog.findRelationTokens(query)) if self.catalog is not None else []

    def exists(self, source_id: int, name: str, target_id: int | None) -> bool:
        return any(ends_of(self.catalog, token) == (name, source_id, target_id) for token in self.tokens(from_id=source_id))

    def resolve(self, intid: int | None) -> Any:
        """Return the item with an intid, unless it is deleted. The utility would return whatever has its path."""
        key = self.intids.refs.get(intid) if intid is not None else None
        obj = key() if key is not None else None
        return obj if key is not None and aq_base(obj) is key.object and aq_base(obj) is not obj else None

    def register(self, obj: Any, wanted: int | None = None) -> int:
        """Return an object's intid. One that has none gets the wanted one if that is free."""
        key = optional("zope.keyreference.interfaces", "IKeyReference")(obj)
        if wanted is None or wanted in self.intids.refs or key in self.intids.ids:
            return int(self.intids.register(obj))
        self.intids.refs[wanted], self.intids.ids[key] = key, wanted
        return wanted

    def set_path(self, intid: int, obj: Any) -> None:
        key = optional("zope.keyreference.interfaces", "IKeyReference")(obj)
        del self.intids.ids[key], self.intids.refs[intid]  # an assignment would keep the equal key
        self.intids.refs[intid], self.intids.ids[key] = key, intid

    def unlink(self, source_id: int, wrong: Callable[[int], bool]) -> None:
        """Remove the relations for those links of an item whose targets are wrong."""
        for token in self.tokens(from_id=source_id):
            name, _, target_id = ends_of(self.catalog, token)
            if name == LINK and target_id is not None and wrong(target_id):
                self.catalog.unindex_doc(token)

    def forget(self, source_id: int) -> None:
        for token in self.tokens(from_id=source_id):
            self.catalog.unindex_doc(token)

    def new(self, target_id: int) -> Any:
        return optional("z3c.relationfield", "RelationValue")(target_id)

    def add(self, source: Any, name: str, relation: Any) -> None:
        optional("z3c.relationfield.event", "_setRelation")(source, name, relation)
