"""A memory tier in front of ZEO's cache file.

The tier prevents stale reads by being part of ZEO's cache (rules Y1 to Y3 in docs/rules.md).
ZEO's I/O thread reports every change through this object: invalidations, the client's own
commits and undos, and the verification after a reconnect. Each call changes both tiers under the
lock of ZEO's cache, so a revision may move from memory to the file at any time.
"""

from __future__ import annotations

import collections
import itertools
import logging
import threading
import time
from typing import Any, Callable, Dict, Iterator, Optional, Tuple

from ZODB.utils import maxtid, p64, u64

logger = logging.getLogger("zeoraid.client")

# The result of loadBefore: data, serial, and the tid of the next revision if there is one.
Revision = Tuple[bytes, bytes, Optional[bytes]]
Revisions = Dict[bytes, Revision]

MAX_MEMORY = 16 << 20
# What Python needs for an entry besides its data.
ENTRY_OVERHEAD = 350
# The server's limits for a list of used oids and for a list of cached oids.
MAX_USED = 8192
MAX_HELD = 32768


class _UsedByThread(threading.local):
    def __init__(self) -> None:
        self.oids: collections.deque[bytes] = collections.deque(maxlen=MAX_USED)


class TieredCache:
    """Implements ZEO's IClientCache over another cache, the file.

    Revisions from side channels stay in memory, because a write to the file costs more than the
    rest of a load. On eviction, those that the application has used move to the file, and the
    others are dropped: a wrong guess never displaces anything from the file.
    """

    def __init__(self, file: Any) -> None:
        self._file = file
        self._lock = file._lock  # ZEO takes it by this name
        self.getLastTid = file.getLastTid
        self.store = file.store
        self.limit: int = min(getattr(file, "maxsize", MAX_MEMORY), MAX_MEMORY)
        self.persistent = bool(getattr(file, "path", None))
        self.used_by_thread = _UsedByThread()
        self.used = 0

        # The lock guards changes to the attributes below. loadBefore reads them without it.
        self.horizon: bytes = _after(file.getLastTid())  # the latest snapshot, as a "before" tid
        self.size = 0
        self.released = 0  # total bytes that have left memory; a clear counts as a full tier
        self._memory: collections.OrderedDict[bytes, Revision] = collections.OrderedDict()
        self._unused: set[bytes] = set()  # read ahead, and not yet requested
        self._in_flight: dict[object, set[bytes]] = {}  # for each fetch, the oids invalidated since it began

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def __len__(self) -> int:
        """Counts the revisions that were requested, but is 0 only if both tiers are empty."""
        # ZEO does not verify an empty cache (rule Y1).
        with self._lock:
            return len(self._file) + len(self._memory) - len(self._unused) or min(len(self._memory), 1)

    def loadBefore(self, oid: bytes, before: bytes) -> Revision | None:
        # The horizon is read first: it advances only after the invalidations up to it are applied.
        known = before <= self.horizon
        revision = self._memory.get(oid)
        if revision is not None and revision[1] < before and (revision[2] is None or before <= revision[2]):
            if oid not in self._unused:
                return revision
            # Beyond the horizon, ZEO's client would get the latest revision from the server.
            if known:
                self._unused.discard(oid)
                self.used_by_thread.oids.append(oid)
                self.used += 1
                return revision
        found: Revision | None = self._file.loadBefore(oid, before)
        return found

    def load(self, oid: bytes) -> tuple[bytes, bytes] | None:
        revision = self.loadBefore(oid, maxtid)
        return revision and revision[:2]

    def fetch(
        self, oid: bytes, before: bytes, load: Callable[[bytes, bytes], Revisions | None], main: Any
    ) -> Revision | None:
        """Calls load, caches the revisions that it returns, and returns the revision of oid.

        before must not exceed the horizon. main is the connection, a Protocol of ZEO, whose
        invalidations cover the reply. The result is None if load returns None or main has closed.
        """
        key = object()
        invalidated: set[bytes] = set()
        try:
            with self._lock:
                self._in_flight[key] = invalidated
            revisions = load(oid, before)
            with self._lock:
                if revisions is None or main.closed:  # rule Y3
                    return None
                self._insert(revisions, invalidated)
                self._unused.discard(oid)
                while self.size > self.limit:
                    self._evict(next(iter(self._memory)))
                return revisions[oid]
        finally:
            with self._lock:
                self._in_flight.pop(key, None)

    def _insert(self, revisions: Revisions, invalidated: set[bytes]) -> None:
        memory, horizon = self._memory, self.horizon
        for oid, revision in revisions.items():
            # Rule Y2: an invalidation may have overtaken the reply, or the reply an invalidation.
            if oid in invalidated or (revision[2] is not None and revision[2] >= horizon):
                continue
            if oid in memory:
                if memory[oid][1] == revision[1]:
                    continue
                self._evict(oid)
            # In this order, an interrupt never leaves an entry that is not counted.
            self.size += len(revision[0]) + ENTRY_OVERHEAD
            self._unused.add(oid)
            memory[oid] = revision

    def _evict(self, oid: bytes) -> None:
        if oid not in self._unused:
            data, serial, end = self._memory[oid]
            try:
                self._file.store(oid, serial, end, data)
            except (OSError, ValueError) as error:  # the load that needs the space must not fail
                logger.warning("cannot write to the cache file: %s", error)
        self._drop(oid)

    def _drop(self, oid: bytes) -> None:
        size = len(self._memory.pop(oid)[0]) + ENTRY_OVERHEAD
        self.size -= size
        self.released += size
        self._unused.discard(oid)

    def write_back(self, seconds: float = float("inf")) -> None:
        """Moves used revisions to the file, for at most the given time."""
        deadline = time.monotonic() + seconds
        with self._lock:
            if len(self._memory) > len(self._unused):
                for oid in self._memory.keys() - self._unused:
                    self._evict(oid)
                    if time.monotonic() > deadline:
                        break

    def invalidate(self, oid: bytes, tid: bytes | None) -> None:
        with self._lock:
            for invalidated in self._in_flight.values():
                invalidated.add(oid)
            revision = self._memory.get(oid)
            if revision is not None:
                data, serial, end = revision
                if tid is None or tid <= serial:
                    self._drop(oid)
                elif end is None:  # running transactions may still need it
                    self._memory[oid] = data, serial, tid
            self._file.invalidate(oid, tid)

    def setLastTid(self, tid: bytes) -> None:
        with self._lock:
            self._file.setLastTid(tid)
            self.horizon = _after(self._file.getLastTid())

    def clear(self) -> None:
        with self._lock:
            self._memory.clear()
            self._unused.clear()
            self.size = 0
            self.released += self.limit
            self._file.clear()

    def close(self) -> None:
        with self._lock:
            if self.persistent:
                self.write_back()
            self._memory.clear()
            self._unused.clear()
            self.size = 0
            self._file.close()

    def contents(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the oid and serial of each revision that either tier takes to be current."""
        with self._lock:
            current = {(oid, serial) for oid, (_, serial, end) in self._memory.items() if end is None}
            return iter(sorted(current.union(self._file.contents())))

    def held(self) -> bytes:
        """Returns the concatenated oids of cached objects, which the server need not read ahead."""
        with self._lock:
            in_memory = (oid for oid, revision in self._memory.items() if revision[2] is None)
            oids = itertools.chain(in_memory, getattr(self._file, "current", ()))
            return b"".join(itertools.islice(oids, MAX_HELD))


def _after(tid: bytes | None) -> bytes:
    following: bytes = p64(u64(tid) + 1 if tid else 0)
    return following
