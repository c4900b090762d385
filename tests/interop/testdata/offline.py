"""Treats the Data.fs in a directory as an operator would while the server is stopped.

usage: offline.py DIRECTORY TOOL...
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import ZODB
from ZODB.FileStorage import FileStorage

FRESH = "Fresh.fs"


def run(*args):
    subprocess.run([sys.executable, *args], check=True)


def lose():
    """Overwrites the header of the transaction that adds the blob of the sixth item."""
    data = bytearray(Path("Data.fs").read_bytes())
    text, position = data.index(b"<site 5>"), 4
    while (end := position + int.from_bytes(data[position + 8 : position + 16], "big") + 8) < text:
        position = end
    data[position : position + 160] = bytes(160)
    Path("Data.fs").write_bytes(data)
    os.remove("Data.fs.index")


def fsrecover():
    run("-m", "ZODB.fsrecover", "Data.fs", FRESH)


def pack():
    db = ZODB.DB(FileStorage("Data.fs", blob_dir="blobs"))
    db.pack()
    db.close()


def zodbupdate():
    from zodbupdate.update import Updater

    storage = FileStorage("Data.fs", blob_dir="blobs")
    last = storage.lastTransaction()
    Updater(storage, renames={}, decoders={}, repickle_all=True)()
    assert storage.lastTransaction() > last
    storage.close()


def convert(destination):
    source = "<filestorage source>\npath Data.fs\nblob-dir blobs\n</filestorage>\n"
    keys = f"\npath {FRESH}\nblob-dir fresh-blobs\n"
    Path("convert.conf").write_text("%import zc.zlibstorage\n" + source + destination.format(keys))
    run("-m", "relstorage.zodbconvert", "convert.conf")


def zodbconvert():
    convert("<filestorage destination>{}</filestorage>\n")


def compress():
    convert("<zlibstorage destination>\n<filestorage>{}</filestorage>\n</zlibstorage>\n")


def repozo():
    with tempfile.TemporaryDirectory() as backups:
        run("-m", "ZODB.scripts.repozo", "-B", "-r", backups, "-f", "Data.fs")
        run("-m", "ZODB.scripts.repozo", "-R", "-r", backups, "-o", "Data.fs")


def cp():
    subprocess.run(["cp", "../second/Data.fs", FRESH], check=True)


def rsync():
    subprocess.run(["rsync", "-a", "Data.fs", FRESH], check=True)


def salvage():
    subprocess.run([os.environ["ZEORAID"], "fs", "recover", "Data.fs", FRESH], check=False)
    assert os.path.exists(FRESH)


os.chdir(sys.argv[1])
for tool in sys.argv[2:]:
    globals()[tool]()
    if os.path.exists(FRESH):
        os.replace(FRESH, "Data.fs")
