"""Converts a FileStorage to RelStorage on SQLite, and from there to back.fs in the working directory.

usage: relstorage_trip.py DIRECTORY
"""

import subprocess
import sys
from pathlib import Path


def convert(source, destination):
    sections = source.replace("NAME", "source") + destination.replace("NAME", "destination")
    Path("convert.conf").write_text("%import relstorage\n" + sections)
    subprocess.run([sys.executable, "-m", "relstorage.zodbconvert", "convert.conf"], check=True)


def file(path, blobs):
    return f"<filestorage NAME>\npath {path}\nblob-dir {blobs}\n</filestorage>\n"


SQLITE = "<relstorage NAME>\nblob-dir cache\nshared-blob-dir false\n<sqlite3>\ndata-dir sqlite\n</sqlite3>\n</relstorage>\n"

convert(file(sys.argv[1] + "/Data.fs", sys.argv[1] + "/blobs"), SQLITE)
convert(SQLITE, file("back.fs", "back-blobs"))
