"""Fits the transactions of a large return between those of the editors.

Two transactions that index text nearly always conflict, and the later one loses. So the command
keeps its own short, and starts them just after an editor's. Zope repeats a request that has lost
only three times, so the command also waits until such a request has succeeded.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

# In seconds:
FIRST, SHORTEST, LONGEST = 0.3, 0.05, 5.0  # the work in one transaction
USEFUL = 0.25  # with less work, the commit takes most of the time
BUSY = 10.0  # how long a site counts as busy after a commit
PAUSE = 1.0  # the wait for an editor's commit
RETRY = 10.0  # the wait for a request that has lost a conflict
SPREAD = 0.05  # between the commits of one transaction in several databases
POLL = 0.01

RETRIES = 3  # of a request


class Pace:
    def __init__(self, connection: Any) -> None:
        self.databases = list(connection.db().databases.values())
        self.seconds = FIRST
        self.safe = LONGEST  # a little less work than that of the last conflict
        self.busy_until = 0.0
        self.tids, self.conflicts = self.last_tids(), self.count_conflicts()

    @property
    def busy(self) -> bool:
        return time.monotonic() < self.busy_until

    def last_tids(self) -> list[bytes]:
        return [db.lastTransaction() for db in self.databases]

    def count_conflicts(self) -> int:
        """Return the number of conflicts that the servers report."""
        count = 0
        for db in self.databases:
            with suppress(Exception):  # only ZEO has this call, and the commit reports a lost connection
                count += db.storage.server_status()["conflicts"]
        return count

    def others_committed(self) -> bool:
        """Report whether another client has committed since the last call."""
        old, self.tids = self.tids, self.last_tids()
        if old != self.tids:
            self.note_editors()
        return old != self.tids

    def note_editors(self) -> None:
        if not self.busy:
            self.seconds = min(self.seconds, FIRST)
        self.busy_until = time.monotonic() + BUSY

    def deadline(self, attempt: int) -> float:
        """Return when a transaction should end. One that keeps failing gets ever shorter."""
        if attempt > 2:
            self.seconds /= 2
        return time.monotonic() + self.seconds

    def committed(self) -> None:
        self.tids = self.last_tids()
        growth = 2 if not self.busy else 1.15 if self.seconds < self.safe else 1.02
        self.seconds = min(max(self.seconds * growth, SHORTEST), LONGEST)

    def conflicted(self) -> None:
        self.conflicts = self.count_conflicts()
        self.slow_down()

    def slow_down(self) -> None:
        self.note_editors()
        self.safe = max(min(self.seconds, PAUSE) * 0.85, USEFUL)
        self.seconds = min(self.seconds, self.safe)

    def others_lost(self) -> bool:
        """Report whether another client has lost a conflict since the last call."""
        old, self.conflicts = self.conflicts, self.count_conflicts()
        if self.conflicts > old:
            self.slow_down()
        return self.conflicts > old

    def wait(self, prepare: Callable[[], bool]) -> None:
        """Return when the next transaction should start. prepare does some of its work, and reports if there was any."""
        succeeded = self.others_committed()
        lost = self.others_lost() and not succeeded
        for _ in range(RETRIES) if self.busy else ():
            succeeded = self.await_commit(RETRY if lost else PAUSE, prepare)
            repeated, lost = lost, self.others_lost()
            if succeeded and (repeated or lost):  # other requests may have queued behind that one
                self.await_commit(PAUSE, prepare)
                self.others_lost()
            if succeeded or not lost:
                return

    def await_commit(self, seconds: float, prepare: Callable[[], bool]) -> bool:
        deadline = time.monotonic() + seconds
        while not self.others_committed():
            if time.monotonic() >= deadline:
                return False
            if not prepare():
                time.sleep(POLL)
        if len(self.databases) > 1:
            time.sleep(SPREAD)
            self.others_committed()
        return True
