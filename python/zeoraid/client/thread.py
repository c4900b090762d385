"""ZEO's I/O thread, with calls that an interrupt cannot break."""

from __future__ import annotations

import functools
import socket
import threading
from typing import Any

import ZEO.asyncio.client

from zeoraid.client.interrupt import is_interrupt

if not hasattr(ZEO.asyncio.client, "ClientIO"):
    raise ImportError("zeoraid.client requires ZEO 5.4 or later")

from ZEO.asyncio.futures import AsyncTask, switch_thread


class ClientThread(ZEO.asyncio.client.ClientThread):  # type: ignore[misc]
    """It also has a timeout for TLS handshakes, which RegistrationMonitor cannot observe."""

    def __init__(self, handshake_timeout: float, *args: Any, **options: Any) -> None:
        self._handshake_timeout = handshake_timeout if options.get("ssl") else None
        super().__init__(*args, **options)

    def setup_delegation(self, loop: Any) -> None:
        if self._handshake_timeout is not None:
            for name in "create_connection", "create_unix_connection":
                connect = functools.partial(getattr(loop, name), ssl_handshake_timeout=self._handshake_timeout)
                setattr(loop, name, connect)
        if getattr(loop, "_csock", None) is not None:  # asyncio's own loop
            loop._write_to_self = functools.partial(_wake, loop._csock)
        super().setup_delegation(loop)
        self.io_call: Any = functools.partial(_call, loop, self.io_call)


def _wake(sock: socket.socket) -> None:
    """Wakes an event loop. asyncio's version ignores every OSError."""
    try:
        sock.send(b"\0")
    except OSError as error:  # the loop has enough wake-ups, or is closed
        if is_interrupt(error):
            raise


def _call(loop: Any, zeo_call: Any, coroutine: Any, wait: bool = True) -> Any:
    """Runs a coroutine on the I/O thread, and returns its result, or its future if wait is false.

    ZEO's version waits for an Event, and its future has a finalizer, in which Python ignores exceptions.
    """
    if not wait:
        return zeo_call(coroutine, wait=False)
    outcome: list[Any] = []
    done = threading.Lock()
    done.acquire()
    loop.call_soon_threadsafe(_start, loop, coroutine, outcome, done)
    done.acquire()
    if outcome[0]:
        return outcome[1]
    raise outcome.pop()  # a variable would create a reference cycle


def _start(loop: Any, coroutine: Any, outcome: list[Any], done: threading.Lock) -> None:
    def complete(task: Any) -> None:
        try:
            outcome.extend((True, task.result()))
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            outcome.extend((False, error))
        done.release()
        switch_thread()

    AsyncTask(coroutine, loop).add_done_callback(complete)
