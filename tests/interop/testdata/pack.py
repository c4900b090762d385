"""Stores something large in a folder, drops it again, and packs at once, as db.pack() does."""
import sys

import transaction
import ZODB
from persistent.mapping import PersistentMapping
from ZEO.ClientStorage import ClientStorage

host, port = sys.argv[1].rsplit(':', 1)
db = ZODB.DB(ClientStorage((host, int(port)), wait_timeout=60), large_record_size=1 << 30)
root = db.open().root()
root['folder'] = PersistentMapping()
transaction.commit()
root['folder']['large'] = PersistentMapping(data=b'x' * (4 << 20))
transaction.commit()
del root['folder']['large']
transaction.commit()
db.pack()
root['folder']['after'] = 1  # the client was told what the pack has written
transaction.commit()
root['after'] = 1
transaction.commit()
db.close()
