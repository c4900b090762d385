"""Finds the place of a returning item among the present items of its container."""

from __future__ import annotations

from itertools import dropwhile, islice, takewhile
from typing import Any

from Acquisition import aq_base

from ._history import Deletion, revisions
from ._tree import Tree, attribute, child

NEIGHBORS, REVISIONS = 100, 200  # that are considered


def names_by_oid(container: Any) -> dict[bytes, str]:
    """Return the names of a container's items, in their order. Unlike a name, an oid survives renaming."""
    return {item._p_oid: name for name in container.objectIds() if (item := child(aq_base(container), name)) is not None}


def preceding(deletion: Deletion, before: Tree, old: Any, container: Any) -> list[str] | None:
    """Return the last names before the item's place, or None if it had no place in the order."""
    order, present = list(names_by_oid(old)), names_by_oid(container)
    if deletion.oid not in order:
        return None
    now, known = list(present), set(order)
    nearest = next((oid for oid in reversed(order[: order.index(deletion.oid)]) if oid in present), None)
    position = now.index(nearest) + 1 if nearest else 0
    # Items that were deleted earlier may be back in the same gap. Only an earlier order has both.
    gap = islice(takewhile(lambda oid: oid not in known, now[position:]), NEIGHBORS)
    unplaced = {oid for oid in gap if before.get(oid) is not None}
    watched = getattr(attribute(old, "_count"), "_p_oid", None) or old._p_oid
    for tid in islice(dropwhile(lambda tid: tid >= deletion.tid, revisions(deletion.database, watched)), REVISIONS) if unplaced else ():
        with deletion.database.before(tid) as tree:
            earlier = tree.get(old._p_oid)
            order = list(names_by_oid(earlier)) if earlier is not None else []
        ahead = set(takewhile(lambda oid: oid != deletion.oid, order))
        position = max([position, *(now.index(oid) + 1 for oid in unplaced & ahead)])
        if not (unplaced := unplaced - set(order)):
            break
    return [present[oid] for oid in now[max(position - NEIGHBORS, 0) : position]]
