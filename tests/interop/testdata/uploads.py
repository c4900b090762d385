"""The clients of TestSpeedOfUploadsBesideAnEditor, each in a process of its own.

    uploads.py HOST:PORT DIR UPLOADERS SECONDS

DIR is an empty directory. It prints JSON: the uploads per second, and the seconds that the editor's commits take.
"""

import json
import multiprocessing
import random
import statistics
import sys
import time
from pathlib import Path

from ZEO.ClientStorage import ClientStorage
from ZODB.Connection import TransactionMetaData
from ZODB.utils import z64

BLOB = b"\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
MAPPING = b"\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03}."
IMAGE = (300_000, 120_000, 50_000, 20_000, 8000, 4000, 2000, 1000)  # the sizes of the original and its scales
PAUSE = 0.05


def commit(storage, directory, blobs):
    """Commits a new object, and a new blob for each element of blobs."""
    meta = TransactionMetaData()
    storage.tpc_begin(meta)
    storage.store(storage.new_oid(), z64, MAPPING, "", meta)
    for number, contents in enumerate(blobs):
        path = directory / f"upload{number}"
        path.write_bytes(contents)
        storage.storeBlob(storage.new_oid(), z64, BLOB, str(path), "", meta)
    storage.tpc_vote(meta)
    storage.tpc_finish(meta)


def client(address, directory, sizes, seconds, start):
    """Returns the durations of the commits that begin within the given seconds. An editor has no sizes."""
    host, port = address.rsplit(":", 1)
    storage = ClientStorage((host, int(port)), wait_timeout=60, blob_dir=str(directory / "cache"))
    blobs = [random.randbytes(size) for size in sizes]
    start.wait(120)
    durations = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        commit(storage, directory, blobs)
        durations.append(time.monotonic() - began)
        if not blobs:
            time.sleep(PAUSE)
    storage.close()
    return durations


def main(address, directory, uploaders, seconds):
    kinds = [()] + [IMAGE] * int(uploaders)
    with multiprocessing.Manager() as manager, multiprocessing.Pool(len(kinds)) as pool:
        start = manager.Barrier(len(kinds))
        work = [(address, Path(directory, str(i)), sizes, float(seconds), start) for i, sizes in enumerate(kinds)]
        edits, *uploads = pool.starmap(client, work, chunksize=1)
    rate = sum(len(durations) / sum(durations) for durations in uploads)
    p99 = statistics.quantiles(edits, n=100, method="inclusive")[-1]
    print(json.dumps({"rate": rate, "median": statistics.median(edits), "p99": p99}))


if __name__ == "__main__":
    main(*sys.argv[1:])
