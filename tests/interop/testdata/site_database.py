"""The database and the Python side of the backup benchmarks.

    site_database.py make DIR SCALE    creates DIR/Data.fs and DIR/blobs
    site_database.py copy DIR NEW_DIR  copies them with copyTransactionsFrom

The database resembles a Plone site: editors add and change pages, and each edit rewrites buckets
of the catalog. At scale 1 it has about 250 MB of records and 200 MB of incompressible blobs.
"""

import itertools
import random
import sys
from pathlib import Path

import transaction
from BTrees.IIBTree import IIBTree, IITreeSet
from BTrees.IOBTree import IOBTree
from BTrees.OOBTree import OOBTree
from persistent.mapping import PersistentMapping
from ZODB import DB
from ZODB.blob import Blob
from ZODB.FileStorage import FileStorage


def open_storage(directory: Path, read_only: bool = False) -> FileStorage:
    directory.mkdir(exist_ok=True)
    return FileStorage(str(directory / "Data.fs"), blob_dir=str(directory / "blobs"), read_only=read_only)


class Site:
    def __init__(self, root: PersistentMapping) -> None:
        self.random = random.Random(1)
        syllables = [c + v for c in "bcdfghklmnprstvw" for v in "aeiou"]
        self.words = ["".join(self.random.choices(syllables, k=self.random.randint(1, 4))) for _ in range(20000)]
        self.weights = list(itertools.accumulate(1 / rank for rank in range(1, len(self.words) + 1)))
        self.pages = root["pages"] = IOBTree()
        self.metadata = root["metadata"] = IOBTree()
        self.text_index = root["text"] = OOBTree()
        self.state_index = root["state"] = OOBTree({s: IITreeSet() for s in ("private", "pending", "published")})
        self.ids: list[int] = []

    def text(self, count: int) -> list[str]:
        return self.random.choices(self.words, cum_weights=self.weights, k=count)

    def edit(self, number: int) -> PersistentMapping:
        """Adds or changes a page, and indexes it."""
        if not self.ids or self.random.random() < 0.4:
            self.ids.append(self.random.getrandbits(31))
            self.pages[self.ids[-1]] = PersistentMapping(uuid=self.random.randbytes(16).hex(), history=())
            docid = self.ids[-1]
        else:
            docid = self.random.choice(self.ids)
        page = self.pages[docid]
        title, summary = self.text(5), " ".join(self.text(25))
        user, state = f"editor{self.random.randrange(20)}", self.random.choice(list(self.state_index))
        path = f"/Plone/{title[0]}/{'-'.join(title)}"
        modified = 1.7e9 + number * 600 + self.random.random()
        page.update(title=" ".join(title), description=summary, modified=modified)
        page["text"] = "".join(f"<p>{' '.join(self.text(60))}</p>\n" for _ in range(self.random.randint(1, 15)))
        page["history"] += ({"actor": user, "review_state": state, "time": modified},)
        self.metadata[docid] = (path, page["title"], summary, page["uuid"], user, state, modified, "Document", None, ())
        self.state_index[state].insert(docid)
        for word in title + summary.split():
            if word not in self.text_index:
                self.text_index[word] = IIBTree()
            self.text_index[word][docid] = self.random.randrange(1, 1000)
        transaction.get().user = user
        transaction.get().note(path + "/@@edit")
        return page


def make(directory: Path, scale: float) -> None:
    sys.modules["ZODB.FileStorage.FileStorage"].fsync = None
    storage = open_storage(directory)
    db = DB(storage, cache_size=1_000_000)
    site = Site(db.open().root())
    blob_bytes = 0
    for number in itertools.count():
        if storage.getSize() >= scale * 250e6:
            break
        page = site.edit(number)
        if blob_bytes < 0.8 * storage.getSize():
            data = site.random.randbytes(min(int(site.random.lognormvariate(11.8, 1.3)), 8 << 20))
            page["file"] = Blob(data)
            blob_bytes += len(data)
        transaction.commit()
    db.close()
    print(number, "transactions")


def copy(directory: Path, new_directory: Path) -> None:
    destination = open_storage(new_directory)
    destination.copyTransactionsFrom(open_storage(directory, read_only=True))
    destination.close()


if __name__ == "__main__":
    if sys.argv[1] == "make":
        make(Path(sys.argv[2]), float(sys.argv[3]))
    else:
        copy(Path(sys.argv[2]), Path(sys.argv[3]))
