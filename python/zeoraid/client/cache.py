"""A memory tier in front of ZEO's cache file.

The tier prevents stale reads by being part of ZEO's cache (rules Y1 to Y3 in docs/develop/rules.md).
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

from zeoraid.client.interrupt import is_interrupt, safe_lock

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

    An interrupt can stop an application thread in the middle of a change to either tier. A flag is
    set during such a change. If it stays set, loads avoid the file until it has been repaired.
    """

    def __init__(self, file: Any, on_close: Callable[[], None]) -> None:
        self._on_close = on_close  # ZEO's I/O thread reports in no other way that it is closing
        self._file = file
        self._lock = file._lock = safe_lock(file._lock)  # ZEO takes it by this name
        self.getLastTid = file.getLastTid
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
        self._miscounted = False  # size and _unused may not match _memory
        self._torn = False  # the file's index may not match the file
        self._write_error = ""  # for the I/O thread to log

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def __len__(self) -> int:
        """Counts the revisions that were requested, but is 0 only if both tiers are empty."""
        # ZEO does not verify an empty cache (rule Y1).
        with self._lock:
            self._repair()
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
        with self._lock:
            if self._torn:
                return None
            self._torn = True  # a load can move the record
            found: Revision | None = self._file.loadBefore(oid, before)
            self._torn = False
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
                del self._in_flight[key]
                if revisions is None or main.closed:  # rule Y3
                    return None
                if self._miscounted:
                    self._recount()
                self._miscounted = True
                self._insert(revisions, invalidated)
                self._unused.discard(oid)
                while self.size > self.limit:
                    self._evict(next(iter(self._memory)))
                self._miscounted = False
                return revisions[oid]
        except BaseException:
            with self._lock:
                self._in_flight.pop(key, None)
            raise

    def _recount(self) -> None:
        self._unused.intersection_update(self._memory)
        self.size = sum([len(revision[0]) + ENTRY_OVERHEAD for revision in self._memory.values()])
        self._miscounted = False

    def _repair(self) -> None:
        """Completes the changes that an interrupt has stopped."""
        if self._miscounted:
            self._recount()
        if self._torn:
            try:
                # ZEO orders its writes so that the file survives a crash. This is how it opens one.
                self._file._initfile(self._file.maxsize)
            except Exception as error:  # the file is damaged, or another implementation
                self.clear()
                if is_interrupt(error):
                    raise
            self._torn = False

    def tick(self, seconds: float) -> None:
        """Does the background work, and spends at most the given time on filling a persistent cache."""
        with self._lock:
            self._repair()
            error, self._write_error = self._write_error, ""
        if error:
            logger.warning("cannot write to the cache file: %s", error)
        if self.persistent:  # many processes exit without closing their storage
            self.write_back(seconds)

    def store(self, oid: bytes, serial: bytes, end: bytes | None, data: bytes) -> None:
        with self._lock:
            self._repair()
            self._file.store(oid, serial, end, data)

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
            self.size += len(revision[0]) + ENTRY_OVERHEAD
            self._unused.add(oid)
            memory[oid] = revision

    def _evict(self, oid: bytes) -> None:
        if oid not in self._unused and not self._torn:
            data, serial, end = self._memory[oid]
            self._torn = True
            try:
                self._file.store(oid, serial, end, data)
            except (OSError, ValueError) as error:  # the load that needs the space must not fail
                if is_interrupt(error):
                    raise
                self._write_error = str(error)
            self._torn = False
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
            self._repair()
            if len(self._memory) > len(self._unused):
                for oid in self._memory.keys() - self._unused:
                    self._evict(oid)
                    if time.monotonic() > deadline:
                        break

    def invalidate(self, oid: bytes, tid: bytes | None) -> None:
        with self._lock:
            self._repair()
            self._miscounted = self._torn = True  # after a conflict, ZEO calls this on the application's thread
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
            self._miscounted = self._torn = False

    def setLastTid(self, tid: bytes) -> None:
        with self._lock:
            self._repair()
            self._file.setLastTid(tid)
            self.horizon = _after(self._file.getLastTid())

    def clear(self) -> None:
        with self._lock:
            self._memory.clear()
            self._unused.clear()
            self.size = 0
            self.released += self.limit
            self._file.clear()
            self._torn = False

    def close(self) -> None:
        self._on_close()
        with self._lock:
            if self.persistent:
                self.write_back()
            self._memory.clear()
            self._unused.clear()
            self.size = 0
            self._torn = False
            self._file.close()

    def contents(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the oid and serial of each revision that either tier takes to be current."""
        with self._lock:
            self._repair()
            current = {(oid, serial) for oid, (_, serial, end) in self._memory.items() if end is None}
            return iter(sorted(current.union(self._file.contents())))

    def held(self) -> bytes:
        """Returns the concatenated oids of cached objects, which the server need not read ahead."""
        with self._lock:
            in_memory = [oid for oid, revision in self._memory.items() if revision[2] is None]
            oids = itertools.chain(in_memory, getattr(self._file, "current", ()))
            return b"".join(itertools.islice(oids, MAX_HELD))


def _after(tid: bytes | None) -> bytes:
    following: bytes = p64(u64(tid) + 1 if tid else 0)
    return following
