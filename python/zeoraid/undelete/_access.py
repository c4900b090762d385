"""Finds returning items that are open to more people than their folder now is, or that give roles to missing users."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from typing import Any

from AccessControl.PermissionRole import rolesForPermissionOn
from Acquisition import aq_base, aq_chain

from ._history import Database, Deletion, revisions
from ._tree import Path, Tree, attribute, join

AUDIENCES = {"Member": "all members", "Authenticated": "everyone who logs in", "Anonymous": "the public"}  # growing
NAMED = 5  # the items that one line names


def viewers(obj: Any) -> set[str]:
    return set(rolesForPermissionOn("View", obj) or ())


def reach(obj: Any) -> int:
    """Return the position, from 1, of the largest audience that can view an object, or 0."""
    roles = viewers(obj)
    return max((number for number, role in enumerate(AUDIENCES, 1) if role in roles), default=0)


def local_roles(obj: Any) -> dict[str, list[str]]:
    base = aq_base(obj)
    roles = attribute(base, "__ac_local_roles__") if hasattr(base, "_p_oid") else None
    return {} if roles is None or callable(roles) else dict(roles)


def readers(obj: Any, inherit: bool) -> set[str]:
    """Return the users and groups with whom an object is shared."""
    found: set[str] = set()
    roles = viewers(obj) - {"Owner"}
    for holder in aq_chain(obj):
        found.update(name for name, granted in local_roles(holder).items() if roles.intersection(granted))
        if not inherit or getattr(aq_base(holder), "__ac_local_roles_block__", False):
            break
    return found


class Access:
    """Collects the findings for the items that return into a container."""

    def __init__(self, deletion: Deletion, before: Tree, container: Any) -> None:
        self.deletion, self.container = deletion, container
        old = reduce(lambda parent, obj: obj.__of__(parent), before.chain(deletion.path[:-1]))
        self.reach, self.old_reach = reach(container), reach(old)
        self.dismissed = set() if self.reach else readers(old, True) - readers(container, True)
        self.removed: dict[str, bool] = {}
        self.found: dict[tuple[bool, str], list[Path]] = {}  # by whether the access was withdrawn, and the text
        self.revoked: list[tuple[bytes, str]] = []  # the items and the missing users whose roles on them are dropped
        self.losses: list[str] = []  # those roles, for the operator

    def add(self, path: Path, item: Any) -> None:
        folder = join(self.container.getPhysicalPath())
        if (number := reach(item)) > self.reach:
            withdrawn = min(number, self.old_reach) > self.reach
            text = f"{list(AUDIENCES.values())[number - 1]} can view {{}}, but {'no longer' if withdrawn else 'not'} {escape(folder)}"
            self.found.setdefault((withdrawn, text), []).append(path)
        own_users = aq_base(item.acl_users) is not aq_base(self.container.acl_users)  # they return with it
        missing = {} if own_users else {name: roles for name, roles in local_roles(item).items() if roles and self.is_removed(name)}
        for name in sorted((self.dismissed & readers(item, False)) - missing.keys() if self.dismissed else ()):
            self.found.setdefault((True, f"{escape(name)} can view {{}}, but no longer {escape(folder)}"), []).append(path)
        for name, roles in sorted(missing.items()):
            self.found.setdefault((True, f"the user or group {escape(name)} was removed, but had roles on {{}}"), []).append(path)
            self.revoked.append((aq_base(item)._p_oid, name))
            self.losses.append(f"{name} loses the roles on {join(path)}: {', '.join(sorted(roles))}")

    def lines(self, withdrawn: bool) -> Iterator[str]:
        """Yield the findings about access that was withdrawn after the deletion, or else the others."""
        for (kind, text), paths in self.found.items():
            if kind == withdrawn:
                yield text.format(", ".join(map(join, paths[:NAMED])) + f" and {len(paths) - NAMED} more" * (len(paths) > NAMED))

    def is_removed(self, name: str) -> bool:
        if name not in self.removed:
            folders = [obj.acl_users for obj in aq_chain(self.container) if hasattr(aq_base(obj), "acl_users")]
            recreated = any(was_missing(self.deletion, names, name) for folder in folders for names in registers(folder))
            self.removed[name] = recreated or not any(knows(folder, name) for folder in folders)
        return self.removed[name]


def escape(text: str) -> str:
    return text.replace("{", "{{").replace("}", "}}")


def knows(folder: Any, name: str) -> bool:
    is_group = hasattr(aq_base(folder), "searchGroups") and folder.searchGroups(id=name, exact_match=True)
    return bool(is_group) or folder.getUserById(name) is not None


def registers(folder: Any) -> Iterator[Any]:
    """Yield the BTrees in which a user folder keeps its own users and groups."""
    for plugin in map(aq_base, folder.objectValues()):
        trees = (attribute(plugin, name) for name in ("_userid_to_login", "_groups"))
        yield from (tree for tree in trees if type(tree).__name__ == "OOBTree")


def was_missing(deletion: Deletion, names: Any, name: str) -> bool:
    """Report whether a name has been added to a BTree since the deletion, so that it denotes a new account."""
    if name not in names:
        return False
    node = names
    while type(node) is type(names) and len(state := node.__getstate__()) > 1:  # a small tree contains its only bucket
        node = state[0][2 * sum(key <= name for key in state[0][1::2])]
    live = Database(names._p_jar, names._p_jar.db(), {})
    for tid in revisions(live, node._p_oid):
        if tid <= deletion.tid or live.live is not deletion.database.live:
            break
        with live.before(tid) as tree:
            if (old := tree.get(names._p_oid)) is not None and name not in old:
                return True
    return False
