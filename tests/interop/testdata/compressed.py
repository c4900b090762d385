"""Has the client compress its records, as zc.zlibstorage does, and needs from the server what that has to read of them."""
import sys

import transaction
import ZODB
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping
from zc.zlibstorage import ZlibStorage
from ZEO.ClientStorage import ClientStorage
from ZODB.POSException import POSKeyError

host, port = sys.argv[1].rsplit(':', 1)


def connect():
    return ZODB.DB(ZlibStorage(ClientStorage((host, int(port)), wait_timeout=60, server_sync=True)))


db, other = connect(), connect()
root = db.open().root()
root['kept'] = PersistentMapping(text='x' * 1000, below=PersistentMapping(text='y' * 1000))
root['dropped'] = PersistentMapping(text='z' * 1000)
root['tree'] = OOBTree({'%04d' % n: 'value' for n in range(10)})
transaction.commit()
below, dropped = root['kept']['below']._p_oid, root['dropped']._p_oid

# Two clients add to one tree: the server merges that.
mine, theirs = transaction.TransactionManager(), transaction.TransactionManager()
for d, manager, key in (db, mine, 'mine'), (other, theirs, 'theirs'):
    connection = d.open(manager)
    manager.begin()  # asks the server, so that the other client has heard of the tree; open does not
    connection.root()['tree'][key] = 'value'
mine.commit()
theirs.commit()

del root['dropped']
transaction.commit()
db.pack()

storage = other.storage
assert storage.base.load(below)[0].startswith(b'.z')  # else this shows nothing
try:
    storage.load(dropped)
except POSKeyError:
    pass
else:
    sys.exit('the pack has kept garbage')
fresh = connect()
root = fresh.open().root()
assert root['kept']['below']['text'] == 'y' * 1000
assert {'mine', 'theirs'} <= set(root['tree'])
for d in db, other, fresh:
    d.close()
