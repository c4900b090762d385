"""Detection of a server that hangs, or that a silent network failure has cut off."""

from __future__ import annotations

import collections
import contextlib
import functools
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

# A server reads nothing more from a connection, not even "alive", while 64 of its calls are running.
MAX_UNANSWERED = 48


def _transport(protocol: Any) -> Any:
    """Returns the transport of a Protocol of ZEO, or None if it is not connected."""
    return protocol and protocol.sm_protocol and protocol.sm_protocol.transport


def _ping(protocol: Any, method: str) -> Any:
    """Sends a call whose result is not needed, and returns its future."""
    future = protocol.call_sync(method, ())
    future.add_done_callback(lambda done: done.exception())  # or ZEO logs it after a disconnect
    return future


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

    The server answers the call "alive" during slow loads, votes, packs and failovers. The call can
    still queue behind an upload or many loads, so silence is not enough: a side channel must fail as
    well. ZEO's own server answers nothing during a long vote, and is not monitored in this way.

    A proxy or a standby that waits for its server opens no side channel. Loads that could block
    "alive" are therefore held back until a channel is reserved for probes.

    Detection takes 1 to 1.4 timeouts.
    """

    def __init__(self, pool: ChannelPool) -> None:
        self._pool = pool
        self._main = pool.main
        self._silent = 0  # intervals since the last sign of progress
        self._unsent = 0
        self._ping: Any = None
        self._probing = False
        self._reserved = False  # the pool has a channel for probes
        self._held: collections.deque[tuple[Any, ...]] = collections.deque()  # arguments of call_sync
        self._send = self._main.call_sync
        self._main.call_sync = self._call
        receive = self._main.data_received

        def data_received(data: bytes) -> None:
            self._silent = 0
            receive(data)
            if self._held:
                self._send_held()

        self._main.data_received = data_received

    def _call(self, method: str, args: Any, message_id: Any = None, future: Any = None) -> Any:
        """Replaces call_sync of the main connection. Only ZEO's loads come with a future."""
        futures = self._main.futures
        if future is None or self._reserved or (len(futures) < MAX_UNANSWERED and not self._held):
            return self._send(method, args, message_id, future)
        futures[message_id] = future  # so that ZEO does not repeat the load, and fails it at a disconnect
        if not self._held:
            self._start_probe()
        self._held.append((method, args, message_id, future))
        return future

    def _send_held(self) -> None:
        main, held = self._main, self._held
        while held and not main.closed and (self._reserved or len(main.futures) - len(held) < MAX_UNANSWERED):
            self._send(*held.popleft())

    def tick(self) -> None:
        """Must be called once in each interval."""
        if self._main.closed:
            return
        self._pool.tick()
        unsent = _transport(self._main).get_write_buffer_size()
        if self._unsent and unsent != self._unsent:
            self._silent = 0
        self._unsent = unsent
        self._silent += 1
        if self._reserved and not self._probing and len(self._main.futures) < MAX_UNANSWERED:
            self._reserved = False
            self._pool.end_reservation()
        if self._held and self._silent == 1:  # the server responds, and may open a channel by now
            self._start_probe()
        if self._ping is None or self._ping.done():
            self._ping = _ping(self._main, "alive")
        elif self._silent > INTERVALS_PER_TIMEOUT - OPEN_INTERVALS:
            self._start_probe()

    def _start_probe(self) -> None:
        if not self._probing:
            # The thread ends after a few intervals, or when the pool is closed.
            threading.Thread(target=self._probe, name="zeoraid server probe", daemon=True).start()
            self._probing = True

    def _probe(self) -> None:
        alive = self._pool.probe()
        with contextlib.suppress(RuntimeError):  # the storage is closed
            self._main.loop.call_soon_threadsafe(self._probed, alive)

    def _probed(self, alive: bool) -> None:
        self._probing, self._reserved = False, alive
        if alive:
            self._silent = 0
            self._send_held()
        elif self._silent > INTERVALS_PER_TIMEOUT - OPEN_INTERVALS and not self._main.closed:
            logger.error("server %s does not respond, disconnecting", self._main.addr)
            _transport(self._main).abort()


class RegistrationMonitor:
    """Starts over if a server stops responding between accepting a connection and the end of cache verification.

    ZEO registers with one server at a time, so such a server can keep it from all the others. ZEO
    also reopens a lost connection only when no other attempt is pending. The monitor runs on ZEO's
    I/O thread.

    A client with a read-only fallback is operational, so its search for a writable server has no timeout.
    """

    def __init__(self, io: Any, interval: float) -> None:
        self._io = io
        self._interval = interval
        self._watched: Any = None  # the Protocol that the client is waiting for
        self._silent = 0  # intervals since it was selected or last received data
        # The addresses that have blocked a registration since the last connection, each with the
        # intervals that its next cache verification may take.
        self._hung: dict[object, int] = {}

    def tick(self) -> None:
        """Must be called once in each interval."""
        io = self._io
        if io.operational:
            self._hung.clear()
        protocol = None if io.operational else self._awaited()
        if protocol is None or protocol is not self._watched:
            self._watch(protocol)
            return
        self._silent += 1
        verifying = protocol is io.protocol
        limit = self._hung.get(protocol.addr, INTERVALS_PER_TIMEOUT)
        if self._silent >= (limit if verifying else INTERVALS_PER_TIMEOUT):
            if protocol.futures:
                # ZEO's own server answers no ping while it verifies. If it is only slow, a later attempt succeeds.
                self._hung[protocol.addr] = 2 * limit if verifying else limit
            self._start_over(protocol)
        elif verifying and len(protocol.futures) == 1:
            _ping(protocol, "ping")  # "alive" would make ZEO's own server disconnect

    def _awaited(self) -> Any:
        """Returns the Protocol that is registering, or else one that is lost or awaits its handshake."""
        io = self._io
        for protocol in (io.protocol, *io.protocols):
            if protocol is not None and protocol.futures:
                return protocol
        if not all(protocol.closed for protocol in io.protocols):  # otherwise ZEO has scheduled a retry
            for protocol in io.protocols:
                if protocol.closed or (_transport(protocol) and protocol.protocol_version is None):
                    return protocol
        return None

    def _watch(self, protocol: Any) -> None:
        self._watched, self._silent = protocol, 0
        if protocol is not None:
            receive = protocol.data_received

            def data_received(data: bytes) -> None:
                self._silent = 0
                receive(data)

            protocol.data_received = data_received

    def _start_over(self, hung: Any) -> None:
        logger.error("server %s does not complete the registration, trying all addresses again", hung.addr)
        io = self._io
        if not hung.closed:
            _transport(hung).abort()
        # Like io.disconnected, which would also fail the calls that wait for a connection.
        for protocol in (*io.protocols, hung):
            protocol.close()
        io.protocol = None
        if io.ready:
            io.ready = False
        io.try_connecting()
        for protocol in io.protocols:
            if protocol.addr in self._hung and len(io.protocols) > 1:
                self._postpone(protocol)

    def _postpone(self, protocol: Any) -> None:
        """Lets the other servers register first."""
        register = protocol.finish_connection

        def register_if_open(handshake: bytes) -> None:
            if not protocol.closed:
                register(handshake)

        protocol.finish_connection = functools.partial(protocol.loop.call_later, self._interval, register_if_open)
