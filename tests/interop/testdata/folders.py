"""An editor for zconsole that stays connected, with warm caches, and obeys standard input."""

import sys
from typing import Any

import transaction
from OFS.Folder import Folder, manage_addFolder
from OFS.Image import manage_addFile
from ZODB.blob import Blob

root: Any = globals()["app"]  # provided by zconsole
BLOB = bytes(range(256)) * 5000
TEXT = b"a file of several records\n" * 10000


def create(name: str, parents: str = "") -> None:
    """Create a folder with a blob, and optionally with parent pointers like Plone's."""
    if "site" not in root:
        manage_addFolder(root, "site")
    folder = Folder(name)
    folder.title = name.capitalize()
    root.site._setObject(name, folder)
    manage_addFolder(root.site[name], "inner")
    manage_addFile(root.site[name].inner, "file", TEXT)
    folder.inner.attachment = Blob(BLOB + name.encode())
    if parents:
        folder.__parent__ = root.site.aq_base


def delete(name: str) -> None:
    folder = root.site[name].aq_base
    root.site.manage_delObjects([name])
    if hasattr(folder, "__parent__"):
        folder.__parent__ = None
    transaction.get().user = "/site editor"
    transaction.get().note("/site/manage_delObjects")


def load(path: str) -> None:
    root.site._importObjectFromFile(path, verify=False)


def check(*names: str) -> None:
    """Check that the site holds exactly these folders, and that they can be edited."""
    assert sorted(root.site.objectIds()) == sorted(names), root.site.objectIds()
    for name in names:
        folder = root.site[name]
        assert getattr(folder.aq_base, "__parent__", root.site) == root.site
        assert bytes(folder.inner.file.data) == TEXT
        with folder.inner.attachment.open() as blob:
            assert blob.read() == BLOB + name.encode()
        folder.inner.title += "edited"


def ordered(*names: str) -> None:
    assert list(root.site.objectIds()) == list(names), root.site.objectIds()


for line in sys.stdin:
    command, *args = line.split()
    transaction.begin()
    {"create": create, "delete": delete, "load": load, "check": check, "ordered": ordered}[command](*args)
    transaction.commit()
    print("done", flush=True)
