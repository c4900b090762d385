"""Creates a database with encrypted records in a file, or uses it through a server.

The records have the mark of cipher.encryptingstorage, whose last release needs Python 2.
"""

import sys

import transaction
import zc.zlibstorage
import ZEO
import ZODB
import ZODB.FileStorage
from BTrees.Length import Length


def scramble(data):
    return bytes(byte ^ 0x5A for byte in data)


class Encrypting(zc.zlibstorage.ZlibStorage):
    def __init__(self, base):
        super().__init__(base)
        self._transform = lambda data: data and b".e" + scramble(data)
        self._untransform = lambda data: scramble(data[2:]) if data and data[:2] == b".e" else data


def create(path):
    db = ZODB.DB(Encrypting(ZODB.FileStorage.FileStorage(path)))
    with db.transaction() as connection:
        connection.root.visits = Length()
    with db.transaction() as connection:
        connection.root.visits.change(1)
    db.close()


def use(address):
    host, port = address.rsplit(":", 1)
    db = ZODB.DB(Encrypting(ZEO.client((host, int(port)))))
    managers = [transaction.TransactionManager(), transaction.TransactionManager()]
    for manager in managers:
        db.open(manager).root.visits.change(1)
    for manager in managers:
        manager.commit()  # the second one conflicts
    with db.transaction() as connection:
        assert connection.root.visits() == 3
    db.close()


{"create": create, "use": use}[sys.argv[1]](sys.argv[2])
