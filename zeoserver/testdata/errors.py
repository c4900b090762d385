"""Provokes each error of a failingStorage, and prints what the client raises as a line of JSON.

Usage: errors.py ROWS ROUTE=HOST:PORT...

It runs on every client from ZODB3 3.8 on Python 2.7, so its types are in comments.
"""

import json
import logging
import os
import sys

import transaction
import ZODB.Connection
from ZEO.ClientStorage import ClientStorage
from ZODB.POSException import ConflictError, MultipleUndoErrors, UndoError
from ZODB.utils import p64, u64

PROTOCOL5 = hasattr(ClientStorage, "notify_disconnected")


class Client(ClientStorage):
    """Counts the connections that it loses, because it would reconnect silently."""

    lost = 0

    def notifyDisconnected(self):
        # type: () -> None
        self.lost += 1
        ClientStorage.notifyDisconnected(self)

    def notify_disconnected(self):
        # type: () -> None
        self.lost += 1
        ClientStorage.notify_disconnected(self)


class Unexpected(logging.Filter):
    """Drops the message that ZEO 5 logs for each error from the server."""

    def filter(self, record):
        # type: (logging.LogRecord) -> bool
        return "from server" not in record.getMessage()


def load(client, row):
    # type: (Client, int) -> None
    client.loadSerial(p64(7), p64(row + 1))


def vote(client, row):
    # type: (Client, int) -> None
    txn = getattr(ZODB.Connection, "TransactionMetaData", transaction.Transaction)()
    txn.description = str(row)
    client.tpc_begin(txn)
    try:
        client.tpc_vote(txn)
    finally:
        client.tpc_abort(txn)


def describe(error):
    # type: (Exception) -> str
    """Uses the error as loggers and Zope's publisher do."""
    try:
        text = str(error) + " " + repr(error)
    except TypeError:
        return "unprintable " + repr(error)
    if isinstance(error, UndoError) and not isinstance(error, MultipleUndoErrors):
        text += " oid=" + str(error._oid and u64(error._oid))
    if isinstance(error, ConflictError):
        text += " oid=" + str(u64(error.get_oid()))
        text += " serials=" + ",".join(str(u64(serial)) for serial in error.get_serials())
        text += " class=" + str(error.get_class_name())
    return text


def main():
    # type: () -> None
    logging.basicConfig(level=logging.ERROR)
    logging.getLogger("ZEO.asyncio.client").addFilter(Unexpected())
    for argument in sys.argv[2:]:
        route, address = argument.split("=")
        host, port = address.split(":")
        client = Client((host, int(port)), storage="1", wait_timeout=30)
        for row in range(int(sys.argv[1])):
            for call in load, vote:
                line = {"Route": route, "Call": call.__name__, "Row": row, "Protocol5": PROTOCOL5}
                try:
                    call(client, row)
                except Exception as error:  # noqa: BLE001 (the Go test checks the class)
                    line.update(Class=type(error).__name__, Description=describe(error))
                client.history(p64(1))  # a round trip
                assert not client.lost, line
                sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()
    os._exit(0)  # the C code of ZODB3 can crash while the interpreter cleans up


main()
