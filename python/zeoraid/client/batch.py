"""Sends the small messages of a commit together.

ZEO's client wakes its I/O thread for each store, and that thread then wakes the server. For the
hundred objects of a Plone edit, these wake-ups cost more than the messages.
"""

from __future__ import annotations

from typing import Any, Iterable, Tuple

from ZEO.Exceptions import ClientDisconnected

Call = Tuple[str, Tuple[Any, ...]]

MAX_BYTES = 256 << 10  # a larger transaction is sent while the application still pickles it
CALL_BYTES = 64  # what a message needs besides its record

# Any thread can make these calls, whichever transaction has the commit lock.
_UNRELATED = frozenset({"iterator_gc", "tpc_abort"})


class Batch:
    """The unsent calls of the transaction that has the commit lock.

    Only that transaction uses them, so an interrupt in another thread cannot lose any. The public
    methods replace those of ZEO's runner, and keep the order of the transaction's calls.
    """

    def __init__(self, runner: Any) -> None:
        self._runner = runner
        self._call = runner.call
        self._calls: list[Call] = []
        self._size = 0

    def call(self, method: str, *args: Any, **options: Any) -> Any:
        if method == "vote":
            self._flush()
        return self._call(method, *args, **options)

    def async_(self, method: str, *args: Any) -> None:
        if method in ("storea", "checkCurrentSerialInTransaction"):
            self._calls.append((method, args))
            self._size += CALL_BYTES + (len(args[2]) if method == "storea" else 0)
            if self._size >= MAX_BYTES:
                self._flush()
            return
        if method == "tpc_begin":
            self._clear()  # an aborted transaction may have left calls
        elif method not in _UNRELATED:
            self._flush()
        self._runner.async_(method, *args)

    def async_iter(self, calls: Iterable[Call]) -> None:
        self._flush()
        self._runner.async_iter(calls)

    def _flush(self) -> None:
        """Hands the calls to the I/O thread. ZEO's async_iter would also sleep, which slows tiny commits."""
        if not self._calls:
            return
        io = self._runner.client
        if not io.operational:
            raise ClientDisconnected
        self._runner.loop.call_soon_threadsafe(io.call_async_iter, tuple(self._calls))
        self._clear()  # last, so that an interrupt repeats calls instead of losing them

    def _clear(self) -> None:
        self._calls.clear()
        self._size = 0
