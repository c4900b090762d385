"""A ZEO client that stores each of its texts in a blob.

    application.py commit ADDRESS TEXT...  commits the last text, and fails if an earlier one is missing
    application.py miss ADDRESS TEXT       fails if the text is there
    application.py fill ADDRESS TEXT       commits 50 MB of records in one transaction
    application.py make DIRECTORY TEXT...  writes a database in the layout of plone-zeo

It prints the last tid, and the oid of the last text's object if there is one.
"""

import os
import sys
import tempfile

import ZEO
import ZODB
from persistent.mapping import PersistentMapping
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage


def main(verb: str, place: str, *texts: str) -> None:
    with tempfile.TemporaryDirectory() as cache:
        if verb == "make":
            os.makedirs(f"{place}/filestorage")
            db = ZODB.DB(FileStorage(f"{place}/filestorage/Data.fs", blob_dir=f"{place}/blobstorage"))
        else:
            host, port = place.rsplit(":", 1)
            db = ZEO.DB((host, int(port)), blob_dir=cache, wait_timeout=30)
        try:
            with db.transaction() as connection:
                root = connection.root()
                if verb == "miss" and texts[0] in root:
                    sys.exit(f"{texts[0]!r} is still there")
                if verb == "fill":
                    root[texts[0]] = PersistentMapping({i: PersistentMapping(data=os.urandom(100_000)) for i in range(500)})
                for text in {"make": texts, "commit": texts[-1:]}.get(verb, ()):
                    root[text] = Blob(text.encode())
                for text in texts[:-1]:
                    with root[text].open() as blob:
                        if blob.read() != text.encode():
                            sys.exit(f"the blob of {text!r} has changed")
                last = root.get(texts[-1])
            print(db.lastTransaction().hex(), "" if last is None else last._p_oid.hex())
        finally:
            db.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
