"""One step of a client with a persistent cache: ADDRESS FOLDER [VALUE]. Prints what it reads, and commits VALUE."""
import sys

import transaction
import ZEO
import ZODB

address, folder, *value = sys.argv[1:]
host, port = address.split(':')
db = ZODB.DB(ZEO.client((host, int(port)), client='a', var=folder, wait_timeout=20))
root = db.open().root()
print('reads', root.get('value'))
if value:
    root['value'] = value[0]
    transaction.commit()
db.close()
