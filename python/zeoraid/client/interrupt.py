"""Interrupts: exceptions that a signal handler, gevent or another thread raises in the caller's thread.

An interrupt can have any class, and can arrive after any call. Code that runs on an application's
thread therefore follows three rules:

- It handles no exception for which is_interrupt is true.
- It calls nothing that does so, such as logging.
- It guards shared state with locks from safe_lock in with statements. Condition and Event are
  written in Python, and an interrupt can leave them locked.

Other code can still discard an interrupt, as finalizers and ZEO's blob handling do, or leak a lock, as
ZODB's connection pool can. An interrupted wait for a safe_lock can print a harmless "cannot release
un-acquired lock".
"""

from __future__ import annotations

import _thread
import sys
import threading
from typing import Any

import ZODB.mvccadapter

# A with statement skips __exit__ after an interrupt at the end of its block in the older of these
# versions, and at its start in the newer (python/cpython#148874).
_WITH_LEAKS_LOCKS = sys.version_info < (3, 10) or (3, 14) <= sys.version_info < (3, 15, 1)

# The modules that define the errors of sockets, of the cache file and of unpickling.
_ERROR_MODULES = frozenset({"builtins", "socket", "ssl", "_pickle", "greenlet", "zeoraid.client.channel"})
# The modules whose code raises them. The event loops of gevent and eventlet are absent, because
# an exception that passes through them was thrown into the waiting greenlet.
_RAISING_MODULES = (
    "zeoraid.client.",
    "ZEO.cache.",
    "asyncio.base_events.",
    "encodings.",
    "socket.",
    "ssl.",
    "gevent._socket",
    "gevent._ssl",
    "gevent.ssl.",
    "eventlet.greenio.",
    "eventlet.green.ssl.",
)


def is_interrupt(error: Exception) -> bool:
    """Reports whether error came from outside the client's own I/O. The class alone cannot show that."""
    # PyThreadState_SetAsyncExc leaves no frame, but it takes only a class.
    if not error.args or type(error).__module__ not in _ERROR_MODULES:
        return True
    if type(error).__module__ == "greenlet":  # a green socket was used by a second thread
        return False
    traceback = error.__traceback__
    while traceback is not None:
        if not f"{traceback.tb_frame.f_globals.get('__name__')}.".startswith(_RAISING_MODULES):
            return True
        traceback = traceback.tb_next
    return False


def safe_lock(lock: Any) -> Any:
    """Returns an unused lock, or a replacement if an interrupt in a with statement could leave it held.

    A with statement keeps __exit__ on the interpreter's stack, and drops it at the end even if it skips the
    call. The replacement's __exit__ is therefore a new object each time, whose finalizer releases the lock.
    All methods are built-in functions, because an interrupt can stop Python code.
    """
    native = type(lock).__module__ == "_thread"  # gevent's locks must stay, because they switch greenlets
    if not (_WITH_LEAKS_LOCKS and native):
        return lock
    owned = _thread.RLock()  # it refuses the release that follows an interrupted wait
    return_none, return_false = {0: 0}.get, "".format
    releaser = type("Releaser", (), {"__init__": return_none, "__call__": return_false, "__del__": owned.release})
    return type("SafeLock", (), {"__enter__": owned.acquire, "__exit__": property(releaser)})()


if _WITH_LEAKS_LOCKS:  # each transaction takes these locks, and the I/O thread needs them for invalidations
    ZODB.mvccadapter.Lock = lambda: safe_lock(threading.Lock())


class CommitLock:
    """A lock that belongs to a transaction, so that an interrupted commit can always be aborted.

    ZEO's abort releases a plain lock even if the transaction was still waiting for it.
    """

    _RECHECK_SECONDS = 0.1  # an interrupted waiter may have consumed the wake-up

    def __init__(self) -> None:
        self.caller = threading.local()  # its attribute "transaction" is the argument that ZEO's acquire lacks
        self._holder: dict[None, object] = {}  # setdefault takes the lock and records the holder in one step
        self._releasing = safe_lock(threading.Lock())
        self._wake_up = threading.Lock()

    def acquire(self) -> None:
        transaction = vars(self.caller).pop("transaction")
        while self._holder.setdefault(None, transaction) is not transaction:
            self._wake_up.acquire(timeout=self._RECHECK_SECONDS)

    def release(self, transaction: object) -> None:
        """Does nothing unless transaction holds the lock."""
        with self._releasing:
            if self._holder.get(None) is transaction:
                self._holder.clear()
            if self._wake_up.locked():
                self._wake_up.release()

    def locked(self) -> bool:
        return bool(self._holder)
