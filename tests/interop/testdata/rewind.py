"""Reads the past and rewinds a database, with the examples of docs/guide/restore.md.

Arguments: the ZEO address, the Python example, the configuration example, and the two commands.
"""

import logging
import subprocess
import sys
import time
from datetime import datetime
from typing import Any

import transaction
import ZEO
import ZODB
import ZODB.config
from persistent.mapping import PersistentMapping
from persistent.timestamp import TimeStamp
from ZEO.Exceptions import ServerException
from ZODB.blob import Blob
from ZODB.POSException import ReadOnlyError

host, port = sys.argv[1].rsplit(":", 1)
ADDRESS = (host, int(port))
PYTHON, CONFIG, DRY_RUN, REWIND = sys.argv[2:]


def state(root: Any) -> tuple[str, bytes | None]:
    if "folder" not in root:
        return root["title"], None
    with root["folder"]["file"].open() as file:
        return root["title"], file.read()


def adapt(example: str, when: str) -> str:
    return example.replace("8100", port).replace("2026-03-31T10:41Z", when)


def shell(command: str) -> str:
    result = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result
    return result.stdout + result.stderr


def read_cached(name: str, read_only: bool) -> tuple[str, bytes | None]:
    """Reads through a persistent cache, whose file is the same for every storage name."""
    db = ZEO.DB(ADDRESS, storage=name, read_only=read_only, cache="shared.zec", blob_dir="cached-blobs")
    try:
        return state(db.open(transaction.TransactionManager()).root())
    finally:
        db.close()


class Refusals(logging.Handler):
    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        self.text += record.getMessage()


GOOD, BAD = ("good", b"good file"), ("bad", None)
live = ZEO.DB(ADDRESS, blob_dir="live-blobs", server_sync=True)
root = live.open().root()
root.update(title="good", folder=PersistentMapping(file=Blob(b"good file")))
transaction.commit()
good_tid, good_time = live.lastTransaction(), datetime.now().astimezone().isoformat()
if TimeStamp(good_tid).timeTime() >= datetime.fromisoformat(good_time).timestamp():
    good_time = good_tid.hex()  # after a takeover, tids run ahead of the clock for a while
with root["folder"]["file"].open("w") as blob:
    blob.write(b"bad file")
transaction.commit()
middle_tid = live.lastTransaction()
del root["folder"]
root["title"] = "bad"
transaction.get().setUser("editor")
transaction.commit()

# The manual's client reads the past, and cannot write.
example: dict[str, Any] = {}
exec(adapt(PYTHON, good_time), example)  # noqa: S102 - the example comes from the manual
view = example["client"]
assert state(example["root"]) == GOOD
assert view.lastTransaction() == good_tid
assert [t.tid for t in view.iterator()][-1] == view.history(root._p_oid)[0]["tid"] == good_tid
try:
    example["root"]["title"] = "changed"
    transaction.commit()
    raise AssertionError("the view accepted a write")
except ReadOnlyError:
    transaction.abort()

# A demo storage keeps writes to itself.
demo = ZODB.DB(ZODB.config.storageFromString(adapt(CONFIG, good_time).replace("past-blobs", "demo-blobs")))
with demo.transaction() as connection:
    assert state(connection.root()) == GOOD
    connection.root()["title"] = "demo"
    connection.root()["new"] = PersistentMapping()
with demo.transaction() as connection:
    assert state(connection.root()) == ("demo", b"good file")
demo.close()

# A persistent cache is reused for one state, and does not leak into later ones.
for _ in range(2):
    assert read_cached("1@" + good_tid.hex(), read_only=True) == GOOD
assert read_cached("1@" + middle_tid.hex(), read_only=True) == ("good", b"bad file")
assert read_cached("1", read_only=False) == BAD

# The connected client sees the rewind and its reversal on the same connection.
protocol = live.storage._server.client.protocol
report = shell(DRY_RUN.replace("10:41", good_time))
assert "2 transactions to revert" in report and "editor" in report and good_tid.hex() in report, report
transaction.begin()
assert state(root) == BAD
report = shell(REWIND.replace("040c5e9ef1e2d3c4", good_tid.hex()))
transaction.begin()
assert state(root) == GOOD
assert read_cached("1", read_only=False) == GOOD
shell(report.split("to revert this rewind: ")[1])
transaction.begin()
assert state(root) == BAD
assert live.storage._server.client.protocol is protocol

# After a pack, the open view fails and a new one is refused, both with the reason.
shell("zeoraid pack -to " + live.lastTransaction().hex())
try:
    view.history(root._p_oid)
    raise AssertionError("the view was read after a pack")
except ServerException as error:
    assert "was packed" in str(error), error
refusals = Refusals()
logging.getLogger("ZEO").addHandler(refusals)
refused = ZEO.client(ADDRESS, storage="1@" + good_time, read_only=True, wait=False)
while "was packed" not in refusals.text:  # the caller's deadline bounds this
    time.sleep(0.01)
assert not refused.is_connected()
for client in refused, view, live:
    client.close()
print("done")
