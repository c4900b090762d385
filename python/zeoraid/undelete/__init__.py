"""Lists deleted Zope and Plone content, and brings it back. This is the command zeoraid-undelete.

The modules import Zope only when they are used, so that the command's help works without it.
"""

from __future__ import annotations

from typing import Any

from ._command import main
from ._text import Refused

__all__ = ["Refused", "main", "undelete"]


def undelete(
    app: Any, path: str | None = None, *, oid: str | None = None, name: str | None = None, allow_withdrawn_access: bool = False
) -> list[str]:
    """Bring back the newest deletion of a path or of a hexadecimal oid, and list what could not return.

    app is Zope's root object. With name, the object returns under that name. The function aborts the
    current transaction and commits its own, several for a large item. It raises Refused if the item has
    not returned. A second call completes a return that was interrupted.

    If access to the item was withdrawn after the deletion, or a user with roles on it no longer exists,
    it returns only with allow_withdrawn_access. Such users then lose their roles, and the list includes
    those roles and the access that has returned.
    """
    from ._history import databases
    from ._lookup import selected
    from ._run import Run
    from ._text import parse_id

    if path is None and oid is None:
        raise TypeError("undelete needs a path or an oid")
    (deletion,) = selected(databases(app), [path], None, parse_id(oid) if oid else None)
    job = Run(app, commit=True, allow_withdrawn_access=allow_withdrawn_access).restore(deletion, name)
    return [*job.losses, *job.withdrawn, *job.errors]
