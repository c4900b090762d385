"""Reads what else a deleting transaction wrote: other items, and entries of recycle bins."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Collection
from contextlib import suppress

from OFS.SimpleItem import Item
from ZODB.POSException import POSKeyError
from ZODB.serialize import referencesf
from ZODB.utils import get_pickle_metadata

from ._history import (
    Database,
    Deletion,
    in_transaction,
    is_subclass,
    mentions_items,
    read_records,
    transactions,
)
from ._journal import JOB, UID
from ._records import DESCRIPTION

SEARCHED = 100_000  # records
REVISIONS = 50
# These refer to deleted items, or are large, but cannot bring an item back.
NO_BINS = (b"KeyReferenceToPersistent", b"RelationValue", b"ZVCStorageTool", b"Products.ZCatalog.Catalog", b"IntIds")


def is_unpacked(database: Database, tid: bytes) -> bool:
    """Report whether the states before and after a transaction can still be read."""
    return any([txn.status != "p" for txn in transactions(database, tid, tid)])  # noqa: C419  # this closes the iterator


def later_deletions(database: Database, oid: bytes, tid: bytes) -> list[Deletion] | None:
    """Return the deletions that have changed an item after a transaction, or None if an editor has changed it too."""
    live = Database(database.live, database.live.db(), database.mounts)
    later = [entry for entry in live.past.storage.history(oid, REVISIONS) if entry["tid"] > tid]
    found: list[Deletion] = []
    for entry in later:
        if not os.fsdecode(entry["description"]).startswith(DESCRIPTION):
            if not (deletions := in_transaction(live, entry["tid"])):
                return None
            found += deletions
    return found if len(later) < REVISIONS else None


class Traces:
    def __init__(self, database: Database, tid: bytes) -> None:
        self.database, self.tid = database, tid
        self.items: list[bytes] = []  # that the transaction wrote
        self.holders: dict[bytes, list[bytes]] = {}  # for an oid, the records that gained a reference to it
        for txn in transactions(database, tid, tid):
            for oid, data in read_records(txn):
                if data:
                    self.add(oid, data)

    def add(self, oid: bytes, data: bytes) -> None:
        module, name = get_pickle_metadata(data)
        if is_subclass(module, name, (Item,)):
            self.items.append(oid)
        if name.endswith("RelationValue") or b"KeyReferenceToPersistent" in data or not mentions_items(data):
            return
        old = self.database.past.storage.loadBefore(oid, self.tid)
        for gained in set(referencesf(data)) - set(referencesf(old[0]) if old else ()):
            self.holders.setdefault(gained, []).append(oid)

    def load(self, oid: bytes) -> bytes:
        with suppress(POSKeyError):
            return bytes(self.database.live._storage.load(oid)[0])
        return b""

    def bin_of(self, item: bytes, ancestors: Collection[bytes]) -> str | None:
        """Return the class of what has taken an item at its deletion, if that still holds it.

        An emptied bin can leave its old records as they were, so this looks for a way down to the item.
        """
        if item not in self.holders:
            return None
        root = self.database.live.root()
        tops = [*ancestors, *(getattr(root[key], "_p_oid", None) for key in root if not str(key).startswith(JOB))]
        queue, seen = deque((oid, "") for oid in tops if oid), set(tops)
        while queue and len(seen) < SEARCHED:
            oid, owner = queue.popleft()
            if not (data := self.load(oid)):
                continue
            module, name = get_pickle_metadata(data)
            is_content = is_subclass(module, name, (Item,)) and UID.encode() in data
            if oid not in ancestors and (is_content or NO_BINS[0] in data or any(part in f"{module}.{name}".encode() for part in NO_BINS)):
                continue
            if module.partition(".")[0] not in ("BTrees", "persistent"):
                owner = f"{module}.{name}"
            references = set(referencesf(data))
            if item in references:
                return owner or "the database's root"
            queue.extend((found, owner) for found in references - seen)
            seen |= references
        unsure = queue and any(item in referencesf(data) for data in map(self.load, self.holders[item]) if data)
        return "an unknown object" if unsure else None
