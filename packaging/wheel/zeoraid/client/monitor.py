"""Detection of a server that hangs, or that a silent network failure has cut off."""

from __future__ import annotations

import contextlib
import logging
import threading
from typing import Any

from zeoraid.client.channel import (
    INTERVALS_PER_TIMEOUT,
    OPEN_INTERVALS,
    ChannelPool,
    set_tcp_timeouts,
)

logger = logging.getLogger("zeoraid.client")

# Linux applies TCP_USER_TIMEOUT also to a live peer that is too busy to read. The timeout is
# therefore longer while the client may be sending more than the socket buffers hold.
BULK_FACTOR = 12
BULK_CALLS = 256


def _transport(protocol: Any) -> Any:
    """Returns the transport of a Protocol of ZEO, or None if it is not connected."""
    return protocol and protocol.sm_protocol and protocol.sm_protocol.transport


def watch_network(protocol: Any, interval: float, committing: bool) -> None:
    """Makes the kernel detect a network failure, with any server."""
    transport = _transport(protocol)
    sock = transport and transport.get_extra_info("socket")
    if sock is not None:
        factor = BULK_FACTOR if committing or len(protocol.futures) > BULK_CALLS else 1
        with contextlib.suppress(OSError):  # the socket is closing
            set_tcp_timeouts(sock, interval, interval * INTERVALS_PER_TIMEOUT * factor)


class Monitor:
    """Closes a main connection whose server has stopped responding. It runs on ZEO's I/O thread.

    The server answers pings during slow loads, votes and packs. A ping can still queue behind an
    upload or many loads, so silence is not enough: a new side channel must fail as well. ZEO's own
    server answers nothing during a long vote, and is not monitored in this way.
    """

    def __init__(self, pool: ChannelPool) -> None:
        self._pool = pool
        self._main = pool.main
        self._silent = 0  # intervals since the last sign of progress
        self._unsent = 0
        self._ping: Any = None
        self._probing = False
        receive = self._main.data_received

        def data_received(data: bytes) -> None:
            self._silent = 0
            receive(data)

        self._main.data_received = data_received

    def tick(self) -> None:
        """Must be called once in each interval."""
        if self._main.closed:
            return
        unsent = _transport(self._main).get_write_buffer_size()
        if self._unsent and unsent != self._unsent:
            self._silent = 0
        self._unsent = unsent
        self._silent += 1
        if self._ping is None or self._ping.done():
            self._ping = self._main.call_sync("ping", ())
            self._ping.add_done_callback(lambda ping: ping.exception())  # or ZEO logs it after a disconnect
        elif self._silent > INTERVALS_PER_TIMEOUT - OPEN_INTERVALS and not self._probing:
            # The thread ends after a few intervals, or when the pool is closed.
            threading.Thread(target=self._probe, name="zeoraid server probe", daemon=True).start()
            self._probing = True

    def _probe(self) -> None:
        alive = self._pool.probe()
        with contextlib.suppress(RuntimeError):  # the storage is closed
            self._main.loop.call_soon_threadsafe(self._probed, alive)

    def _probed(self, alive: bool) -> None:
        self._probing = False
        if alive:
            self._silent = 0
        elif self._silent > INTERVALS_PER_TIMEOUT - OPEN_INTERVALS and not self._main.closed:
            logger.error("server %s does not respond, disconnecting", self._main.addr)
            _transport(self._main).abort()
