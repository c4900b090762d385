"""A Zope application with planted faults. `planted.py HOST PORT` adds it to a site."""

import sys
import threading
import time

import transaction
import ZEO
from OFS.SimpleItem import SimpleItem
from persistent import Persistent

PAIR = threading.Barrier(2)


class Counter(Persistent):
    value = 0


class Page(Persistent):
    text = "news " * 20_000


class MailServer:
    """A resource that votes after the database, and never answers."""

    transaction_manager = None

    def sortKey(self) -> str:
        return "~~~"

    def tpc_vote(self, txn: object) -> None:
        threading.Event().wait()

    def ignore(self, txn: object) -> None:
        pass

    abort = tpc_begin = commit = tpc_finish = tpc_abort = ignore


class Shop(SimpleItem):
    id = "shop"

    def __init__(self) -> None:
        self.orders, self.reviews, self.page = Counter(), Counter(), Page()

    def _count(self, counter: Counter) -> str:
        counter.value += 1
        if self.REQUEST.retry_count == 0:
            PAIR.wait(60)  # two requests change the same revision
        return "counted"

    def buy(self) -> str:
        """Increments the hot counter."""
        return self._count(self.orders)

    def review(self) -> str:
        """Increments another counter."""
        return self._count(self.reviews)

    def news(self) -> str:
        """Writes on every read."""
        self.page.cached = (time.time(), self.page.text)
        return "news"

    def newsletter(self) -> str:
        """Hangs after the vote."""
        self.sent = time.time()
        transaction.get().join(MailServer())
        return "sent"


if __name__ == "__main__":
    import planted  # the pickles must not name __main__

    db = ZEO.DB((sys.argv[1], int(sys.argv[2])))
    with db.transaction() as connection:
        shop = planted.Shop()
        connection.root()["Application"]._setOb("shop", shop)
    print(shop._p_oid.hex())
    db.close()
