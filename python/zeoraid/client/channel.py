"""Side channels: blocking connections on which application threads load objects."""

from __future__ import annotations

import _socket
import contextlib
import io
import logging
import pickle
import socket
import ssl
import threading
import time
from typing import Any, NoReturn, cast

from zeoraid.client.cache import Revisions, TieredCache
from zeoraid.client.interrupt import is_interrupt, safe_lock

logger = logging.getLogger("zeoraid.client")

MAX_CHANNELS = 32
MAX_READ_AHEAD = 1 << 20  # bytes in one reply
MIN_BACKOFF, MAX_BACKOFF = 1.0, 60.0  # seconds

# Waits are counted in intervals, not measured. A process that is suspended, or a thread that
# cannot get the GIL, then loses one interval, however long the pause is.
INTERVALS_PER_TIMEOUT = 5
OPEN_INTERVALS = 2
# A load outlasts the detection of a hung server, so that it continues on the next server.
LOAD_INTERVALS = 9


class ChannelError(Exception):
    """The server refused a call or did not answer it, or its reply is malformed."""


class _DataUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> NoReturn:
        raise ChannelError(f"reply refers to the global {module!r}.{name!r}")


def set_tcp_timeouts(sock: Any, interval: float, timeout: float) -> None:
    """Makes the kernel close a TCP connection whose peer acknowledges nothing for timeout seconds."""
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        _set_tcp_options(sock, interval, timeout)


def _set_tcp_options(sock: Any, interval: float, timeout: float) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    seconds = max(1, round(interval))
    options = {"TCP_KEEPIDLE": seconds, "TCP_KEEPINTVL": seconds, "TCP_USER_TIMEOUT": int(timeout * 1000)}
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _frame(body: bytes) -> bytes:
    return len(body).to_bytes(4, "big") + body


def _message(method: str, *args: object, one_way: bool = False) -> bytes:
    return _frame(pickle.dumps((0, one_way, method, args), 3))


def _clear_tls_errors(sock: Any) -> None:
    """Empties OpenSSL's error queue of this thread, if sock uses TLS.

    Python can leave a failed system call there, and raise it again for the thread's other
    connections (python/cpython#148594). Under gevent, those include the main connection.
    """
    if isinstance(sock, ssl.SSLSocket):
        # Python has no function for this, but empties the queue when it creates a connection object.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)


class _Channel:
    """A socket without a timeout. ChannelPool.tick ends a wait that lasts too long.

    Python's timeout would add a poll to each call, and raise an exception that an application can
    raise as well. The kernel's timeout has no effect under gevent.
    """

    def __init__(self, family: int) -> None:
        self.sock = socket.socket(family, socket.SOCK_STREAM)
        self.limit = OPEN_INTERVALS  # the value of silent at which the current call fails
        self.silent = 0  # ticks since the call began or last received data
        self.failure = ""  # why shut_down was called

    def receive(self) -> bytes:
        """Returns the body of the next frame. The server sends one frame for each request."""
        chunk = self.sock.recv(1 << 16)
        missing = 4 - len(chunk) + (int.from_bytes(chunk[:4], "big") if len(chunk) >= 4 else 0)
        if missing == 0:
            return chunk[4:]
        data, self.silent = bytearray(chunk), 0
        while missing > 0:
            chunk = self.sock.recv(min(max(missing, 1 << 16), MAX_READ_AHEAD))
            if not chunk:
                raise ChannelError(self.failure or "connection closed by the server")
            self.silent = 0
            data += chunk
            missing = 4 - len(data) + (int.from_bytes(data[:4], "big") if len(data) >= 4 else 0)
        return bytes(memoryview(data)[4:])

    def call(self, request: bytes, limit: int) -> Any:
        self.silent, self.limit = 0, limit
        try:
            self.sock.sendall(request)
            body = self.receive()
        except ConnectionError:
            _clear_tls_errors(self.sock)
            raise
        # Without peek, which BytesIO lacks, the unpickler calls read for every opcode.
        reply = io.BufferedReader(io.BytesIO(body), min(len(body) + 1, 1 << 16))
        _, failed, name, result = _DataUnpickler(reply).load()
        if failed or name != ".reply":
            raise ChannelError(f"server replied {result!r:.200}")
        return result

    def shut_down(self, reason: str) -> None:
        """Wakes the thread that waits on the socket. The I/O thread calls it, with the pool's lock held."""
        self.failure = reason
        # The socket's own method would remove the TLS layer under that thread, or make gevent throw into it.
        with contextlib.suppress(OSError, ValueError):  # it is closed, or not connected
            raw = _socket.socket(fileno=self.sock.fileno())
            try:
                raw.shutdown(socket.SHUT_RDWR)
            finally:
                raw.detach()


class ChannelPool:
    """The side channels of one main connection, a Protocol of ZEO.

    The server accepts the token only while that connection is open, so a channel cannot reach
    another server, or the same one after a restart (rule Y3).

    Loads from ZEO's own server use no side channel.
    """

    def __init__(self, main: Any, token: bytes, cache: TieredCache, interval: float, stats: dict[str, int]) -> None:
        self.main = main
        self._token = token
        self._cache = cache
        self._interval = interval
        self._stats = stats
        # A host name may resolve to several servers.
        self._address = main.get_peername() if isinstance(main.addr, tuple) else main.addr
        self._family = main.sm_protocol.transport.get_extra_info("socket").family
        self._report_at = 0  # the value of cache.released at which to send the cache's contents

        self._lock = safe_lock(threading.RLock())  # guards the attributes below, and the closing of sockets
        self._channels: set[_Channel] = set()  # idle, reserved, in use, or being opened
        self._idle: list[_Channel] = []
        self._reserved: list[_Channel] = []  # at most one, which only probes use
        self._closed = False
        self._backoff = 0.0
        self._retry_at = 0.0

    def load(self, oid: bytes, before: bytes) -> Revisions | None:
        """Returns the requested revision and those read ahead, or None if ZEO's client must load it."""
        channel = None
        opened = False
        try:
            # No call, and so no interrupt, comes between a change of _idle and that of channel.
            with self._lock:
                if self._idle:
                    channel = self._idle[-1]
                    del self._idle[-1]
            if channel is None:
                if len(self._channels) >= MAX_CHANNELS or time.monotonic() < self._retry_at:
                    return None
                channel = _Channel(self._family)
                self._open(channel, OPEN_INTERVALS + 1)  # the first interval has already begun
            opened = True
            revisions = self._load(channel, oid, before)
            with self._lock:
                if not channel.failure:
                    done, channel = channel, None
                    self._idle.append(done)
            return revisions
        except Exception as error:  # unpickling can raise anything
            if is_interrupt(error):
                raise
            if opened:  # the idle channels have probably failed too
                self._close_all(self._idle)
            self._back_off(error)
            return None
        finally:
            if channel is not None:  # also after an interrupt, which leaves a reply unread
                self._report_at = 0
                self._discard(channel)

    def _load(self, channel: _Channel, oid: bytes, before: bytes) -> Revisions | None:
        cache = self._cache
        used = cache.used_by_thread.oids
        budget = min(cache.limit // 4, MAX_READ_AHEAD)
        request = _message("load_ahead", oid, before, threading.get_ident() % (1 << 63), b"".join(used), budget)
        used.clear()
        # The server does not repeat an object, so it must learn what the cache has lost.
        if cache.released >= self._report_at:
            self._report_at = cache.released + cache.limit // 2 + 1
            request = _message("set_held", cache.held(), one_way=True) + request
        result = channel.call(request, LOAD_INTERVALS)
        self._backoff = 0.0
        self._stats["requests"] += 1
        if result is None:
            return None
        data, serial, end, _, extras = result
        revisions: Revisions = extras
        self._stats["received"] += len(revisions)
        revisions[oid] = data, serial, end
        return revisions

    def probe(self) -> bool:
        """Reports whether the server responds on a channel and still knows the main connection.

        If so, that channel is reserved for further probes until end_reservation.
        """
        with self._lock:
            # The server opens none during a failover or at its connection limit.
            unused = self._reserved or self._idle
            channel = unused.pop() if unused else None
        try:
            if channel is None:
                channel = _Channel(self._family)
                self._open(channel, OPEN_INTERVALS)
            channel.call(_message("alive"), OPEN_INTERVALS)
        except Exception:  # noqa: BLE001 - as in load, but this is no application thread
            if channel is not None:
                self._discard(channel)
            return False
        with self._lock:
            if channel.failure:
                self._discard(channel)
                return False
            self._reserved.append(channel)
        return True

    def end_reservation(self) -> None:
        with self._lock:
            self._idle += self._reserved
            self._reserved.clear()

    def tick(self) -> None:
        """Ends the calls that have waited too long. It must be called once in each interval."""
        with self._lock:
            for channel in self._channels.difference(self._idle, self._reserved):
                channel.silent += 1
                if channel.silent >= channel.limit:
                    channel.shut_down("no reply from the server")
                    self._channels.discard(channel)  # a second interrupt may have kept its thread from doing so

    def _open(self, channel: _Channel, limit: int) -> None:
        channel.limit = limit
        tcp = self._family in (socket.AF_INET, socket.AF_INET6)
        if tcp:
            channel.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _set_tcp_options(channel.sock, self._interval, self._interval * LOAD_INTERVALS)
        context: ssl.SSLContext | None = self.main.ssl
        if context is not None:
            host = self.main.addr[0] or "127.0.0.1" if isinstance(self.main.addr, tuple) else None
            name = host if self.main.ssl_server_hostname is None else self.main.ssl_server_hostname
            try:
                channel.sock = context.wrap_socket(channel.sock, server_hostname=name or None, do_handshake_on_connect=False)
            except BaseException:
                channel.sock.detach()  # both sockets may own the descriptor, and a leak is better than closing it twice
                raise
        with self._lock:
            if self._closed:
                raise ChannelError("main connection closed")
            self._channels.add(channel)
        self._connect(channel.sock, tcp)
        if channel.failure:  # a shutdown before the connect has no effect
            raise ChannelError(channel.failure)
        if context is not None:
            cast(ssl.SSLSocket, channel.sock).do_handshake()
        channel.receive()  # the server accepts pickles whichever encoding it announces
        channel.call(_frame(b"Z5") + _message("attach_loads", self._token), limit)

    def _connect(self, sock: socket.socket, tcp: bool) -> None:
        if not tcp:
            sock.settimeout(0)  # it waits only if the backlog is full, and a shutdown would not end that
        elif isinstance(sock, _socket.socket):  # not gevent's, whose timeout looks like an interrupt
            sock.settimeout(self._interval * OPEN_INTERVALS)  # only on Linux does a shutdown end a connect
        else:
            sock.settimeout(None)
        sock.connect(self._address)
        sock.settimeout(None)

    def _back_off(self, error: Exception) -> None:
        with self._lock:
            now = time.monotonic()
            if self._closed or now < self._retry_at:
                return
            self._stats["failures"] += 1
            backoff = self._backoff = min(max(2 * self._backoff, MIN_BACKOFF), MAX_BACKOFF)
            self._retry_at = now + backoff
        message = "side channel to %s failed, opening no other for %g s: %s"
        try:
            self.main.loop.call_soon_threadsafe(logger.warning, message, self._address, backoff, repr(error))
        except RuntimeError as closed:  # the storage is closed
            if is_interrupt(closed):
                raise

    def _discard(self, channel: _Channel) -> None:
        with self._lock:
            self._channels.discard(channel)
            channel.sock.close()

    def _close_all(self, unused: list[_Channel]) -> None:
        with self._lock:
            while unused:
                self._discard(unused.pop())

    def close(self) -> None:
        """Closes the unused channels, and wakes the threads that wait on the others. It runs on the I/O thread."""
        with self._lock:
            self._closed = True
            self._close_all(self._idle)
            self._close_all(self._reserved)
            for channel in self._channels:
                channel.shut_down("main connection closed")
