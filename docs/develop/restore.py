"""Restores the newest run of an unencrypted archive without zeoraid; see archive-format.md.

Usage: python restore.py ARCHIVE Data.fs BLOBDIR
"""

import base64
import hashlib
import io
import json
import shutil
import struct
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import zstandard
from ZODB.Connection import TransactionMetaData
from ZODB.FileStorage import FileStorage

archive, dest, blob_dir = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
runs = {p.stem: json.loads(p.read_text()) for p in archive.glob("runs/*.json")}

# Collect the newest run's history. Tids have a fixed width, so they compare as text.
name, limit, log, bases = max(n for n in runs if not runs[n].get("adopt")), "f" * 16, [], []
end = runs[name]["after"]
while name in runs:
    log += [(p.name[:16], min(p.name[17:33], limit), p) for p in archive.glob(f"log/{name}/*.tar.zst")]
    for p in archive.glob(f"base/{name}-*/manifest.json"):
        m = json.loads(p.read_text())
        if max(m["through"], m["horizon"]) <= limit and not any(p.parent.glob("failed-*")):
            bases.append((m["through"], m.get("sequence", 0), p.parent, m))
    name, limit = runs[name].get("parent"), min(limit, runs[name]["after"])
last, _, folder, manifest = max(bases)
steps = [("", "f" * 16, folder / part["name"]) for part in manifest["parts"]]
for after, through, path in sorted(log):
    if through > max(after, last):
        assert after <= last, f"a segment after {last} is missing"
        steps.append((last, through, path))
        last = through
assert last >= max(end, manifest["horizon"]), f"a segment after {last} is missing"


def field(txn: dict[str, Any], key: str) -> bytes:
    return txn.get(key, "").encode() or base64.b64decode(txn.get(key + "_base64", ""))


def read_records(stream: IO[bytes]) -> Iterator[tuple[bytes, bytes]]:
    group: list[tuple[bytes, int, int]] = []
    while header := stream.read(24):
        oid, _, length = struct.unpack(">8s8sQ", header)
        group.append((oid, len(group), length % 2**63))
        if length < 2**63:
            data = {index: stream.read(size) for _, index, size in sorted(group)}
            yield from ((oid, data[index]) for oid, index, _ in group)
            group = []


fs = FileStorage(dest, blob_dir=blob_dir)
assert len(fs) == 0, f"{dest} is not empty"
for after, through, path in steps:
    stored = path.read_bytes()
    assert hashlib.sha256(stored).hexdigest()[:32] in path.name, f"{path} is corrupt"
    plain = zstandard.ZstdDecompressor().stream_reader(stored, read_across_frames=True).read()
    with tarfile.open(fileobj=io.BytesIO(plain)) as tar:
        entries = {entry.name: file.read() for entry in tar if (file := tar.extractfile(entry))}
    records = read_records(io.BytesIO(entries["records"]))
    for txn in map(json.loads, entries["transactions.jsonl"].splitlines()):
        own = [next(records) for _ in range(txn["records"])]
        if not after < txn["tid"] <= through:
            continue
        tid, blobs = bytes.fromhex(txn["tid"]), {b["record"]: b.get("key") for b in txn.get("blobs", [])}
        for blob in txn.get("blobs", []):
            if blob.get("damaged"):
                print(f"warning: the blob of {blob['oid']} at {txn['tid']} is damaged", file=sys.stderr)
        meta = TransactionMetaData(field(txn, "user"), field(txn, "description"), field(txn, "extension"))
        fs.tpc_begin(meta, tid, "p" if txn["tid"] <= manifest["horizon"] else txn["status"])
        for i, (oid, data) in enumerate(own):
            if key := blobs.get(i):
                copy = Path(shutil.copy(archive / key, fs.temporaryDirectory()))
                assert hashlib.sha256(copy.read_bytes()).hexdigest() in key, f"{key} is corrupt"
                fs.restoreBlob(oid, tid, data, str(copy), None, meta)
            else:
                fs.restore(oid, tid, data or None, "", None, meta)
        fs.tpc_vote(meta)
        fs.tpc_finish(meta)
fs.close()
print("restored through", last)
