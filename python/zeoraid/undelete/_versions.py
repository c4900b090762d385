"""Finds the version history of an item, which Plone keeps in a tool and purges at the deletion."""

from __future__ import annotations

from typing import Any

from ._tree import Tree, attribute


def history_roots(before: Tree, tool: Any, oid: bytes) -> list[bytes]:
    """Return the oids of the two objects that held an item's versions, if it had any. tool is the live storage of histories."""
    old, uid = before.state_of(tool), attribute(before.get(oid), "cmf_uid")
    shadows = attribute(old, "_shadowStorage") if old is not None else None
    shadow = shadows.getHistory(uid()) if shadows is not None and callable(uid) else None
    if shadow is None or not shadow.getLength(countPurged=False):
        return []
    history = attribute(old, "zvc_repo")._histories[shadow.retrieve(None)["vc_info"].history_id]
    return [shadow._p_oid, history._p_oid]
