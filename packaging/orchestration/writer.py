"""A client that stays connected with ZEO's own ClientStorage, as Plone does.

    writer.py                 commits to ZEO_ADDRESS until it is stopped, and prints each acknowledged commit
    writer.py ADDRESS LOG...  fails if the database lacks a commit of these logs
"""

import itertools
import os
import signal
import sys
import tempfile
import time
import uuid
from pathlib import Path
from typing import Any

import ZEO
from BTrees.IOBTree import IOBTree
from ZODB.blob import Blob
from ZODB.POSException import POSError


class SlowParticipant:
    """Votes last and slowly, so that a fault often finds the database between its vote and its finish."""

    def sortKey(self) -> str:
        return "~~"

    def tpc_vote(self, _: object) -> None:
        time.sleep(0.2)

    def abort(self, _: object) -> None:
        pass

    tpc_begin = commit = tpc_finish = tpc_abort = abort


def connect(address: str, cache: str) -> Any:
    host, _, port = address.rpartition(":")
    return ZEO.DB((host, int(port)) if host else address, blob_dir=cache, wait_timeout=120)


def write(db: Any) -> None:
    name = uuid.uuid4().hex
    for number in itertools.count():
        try:
            with db.transaction() as connection:
                if name not in connection.root():
                    connection.root()[name] = IOBTree()
                connection.root()[name][number] = Blob(b"%d" % number) if number % 20 == 0 else number
                connection.transaction_manager.get().join(SlowParticipant())
            print("committed", time.monotonic(), name, number, flush=True)
        except POSError as error:
            print("failed", time.monotonic(), repr(error), flush=True)
        time.sleep(0.1)


def verify(db: Any, lines: list[str]) -> None:
    with db.transaction() as connection:
        for _, _, name, number in (line.split() for line in lines if line.startswith("committed ")):
            value = connection.root().get(name, {}).get(int(number))
            if (int(Path(value.committed()).read_text()) if isinstance(value, Blob) else value) != int(number):
                sys.exit(f"commit {number} of writer {name} is lost")
    db.close()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    with tempfile.TemporaryDirectory() as directory:
        if sys.argv[1:]:
            acknowledged = [line for log in sys.argv[2:] for line in Path(log).read_text().split("\n")[:-1]]
            verify(connect(sys.argv[1], directory), acknowledged)
        else:
            write(connect(os.environ["ZEO_ADDRESS"], directory))
