"""The order in which a transaction votes in several databases.

Clients that vote in opposite orders can deadlock. ZEO's key is the storage name and the address that
the client has reached, which differs between the hosts and proxies of one database. This key has
the lowest address of the database instead, in ZEO's notation. It therefore sorts as ZEO's key does
wherever the choice of a host makes no difference, and clients can be replaced one by one.

The addresses are those of all hosts if a cluster's standbys serve, the accepting address of any other
zeoraid, and the configured ones for runzeo. The order agrees with that of ZEO's client only without a
proxy or address translation, and if no other server sorts between the hosts of a cluster.
"""

from __future__ import annotations

import contextlib
import socket
from typing import Any, Tuple, Union

Address = Union[str, Tuple[str, int]]

INFO_KEY = "raidstorage.addresses"


class Order:
    """Computes the address in a sort key. It runs on ZEO's I/O thread."""

    def __init__(self) -> None:
        self.address: str | None = None  # None before the first connection
        self._addresses: list[Address] = []
        self._lowest = ""  # of these addresses; looking them up can be slow
        self._reached = ""

    def connected(self, info: dict[str, Any], configured: list[Address], peer: Any, reached: str) -> None:
        """Takes the reply to get_info, the client's addresses, and the peer as a socket and as ZEO name it."""
        self._reached = reached
        direct = [peer if isinstance(peer, str) else (peer[0], peer[1])]
        addresses = _reported(info) or (configured if len(configured) > 1 else direct)
        if addresses == direct:  # ZEO has already resolved it
            self._addresses, self._lowest = addresses, reached
        self._use(addresses)

    def update(self, info: dict[str, Any]) -> None:
        """Takes a later reply to get_info. Hosts can be added and removed while the client stays connected."""
        self._use(_reported(info) or self._addresses)

    def _use(self, addresses: list[Address]) -> None:
        if addresses != self._addresses:
            self._addresses, self._lowest = addresses, min(_canonical(address) for address in addresses)
        # Servers in containers on different machines can report the same address.
        self.address = self._lowest if self._lowest == self._reached else f"{self._lowest}:{self._reached}"


def _reported(info: dict[str, Any]) -> list[Address]:
    return [_parse(text) for text in info.get(INFO_KEY, ())]


def _parse(text: str) -> Address:
    host, _, port = text.rpartition(":")
    return (host.strip("[]"), int(port)) if host and port.isdecimal() and "/" not in host else text


def _canonical(address: Address) -> str:
    """Returns what ZEO's set_server_addr makes of an address."""
    if isinstance(address, str):
        return address
    host = address[0] or "127.0.0.1"
    with contextlib.suppress(OSError, UnicodeError):
        host = socket.gethostbyname(host)  # ZEO starts from the peer's IP address
    with contextlib.suppress(OSError, UnicodeError):
        host = socket.gethostbyaddr(host)[0]
    return str((host, address[1]))
