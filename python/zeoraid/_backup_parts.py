"""Points the parts of collective.recipe.backup at the server's files.

That recipe takes its defaults from the parts that use Plone's recipes, which it recognizes by name.
It would overlook this server, and save a client's blob cache without an error.
"""

from __future__ import annotations

import os
import re
from typing import Any

import zc.buildout

BACKUP = "collective.recipe.backup"
CLIENT = "plone.recipe.zope2instance"
SERVERS = ("zeoraid", "plone.recipe.zeoserver")


def recipe_of(section: Any) -> str:
    """Returns the distribution of a section's recipe, without extras, version or entry point."""
    return re.split(r"[^\w.-]", section.get("recipe", "").lower())[0]


def is_true(value: str) -> bool:
    return value.lower() in ("true", "yes", "on", "1")


class Sections:
    """Reads and changes sections without initializing them, which would change the order of the parts."""

    def __init__(self, buildout: Any) -> None:
        self.raw = getattr(buildout, "_raw", buildout)
        self.initialized = getattr(buildout, "_data", {})
        self.parts: list[str] = buildout["buildout"].get("parts", "").split()

    def get(self, name: str, seen: tuple[str, ...] = ()) -> Any:
        """Returns the options of a section, including inherited ones. They may hold substitutions."""
        if name in self.initialized and not seen:
            return self.initialized[name]
        own, options = self.raw.get(name, {}), {}
        for base in own.get("<", "").split():
            if base not in seen:
                options.update(self.get(base, (*seen, name)))
        return {**options, **own}

    def set_default(self, name: str, key: str, value: str) -> None:
        if not self.get(name).get(key):
            self.initialized.get(name, self.raw[name])[key] = value

    def listed(self, *recipes: str) -> list[str]:
        return [name for name in self.parts if recipe_of(self.get(name)) in recipes]

    def backups(self) -> list[str]:
        """Returns the backup parts, including those that only another part refers to."""
        macros = {base for section in self.raw.values() for base in section.get("<", "").split()}
        return [name for name in self.raw if (name in self.parts or name not in macros) and recipe_of(self.get(name)) == BACKUP]


def server_files(root: str, server: Any) -> tuple[str, str]:
    """Returns the Data.fs and the blob directory that the server's options name. The latter may be empty."""
    var = os.path.join(root, server.get("var", "var"))
    blobs = server.get("blob-storage", "blobstorage")
    return os.path.join(var, server.get("file-storage", "filestorage/Data.fs")), blobs and os.path.join(var, blobs)


def mentions(conf: str, blobs: str) -> bool:
    """Reports whether a configuration file has blobs as a blob-dir."""
    try:
        with open(conf, errors="replace") as f:
            found = re.findall(r"^\s*blob-dir\s+(.*\S)", f.read(), re.MULTILINE | re.IGNORECASE)
    except OSError:
        return False
    return os.path.realpath(blobs) in map(os.path.realpath, found)


def configure(buildout: Any, name: str, server: Any) -> None:
    """Sets the defaults of all backup parts, if the part name is the first server.

    It must run before any part is installed, so that buildout reinstalls a part whose options change.
    """
    sections, root = Sections(buildout), buildout["buildout"]["directory"]
    if sections.listed(*SERVERS)[:1] not in ([], [name]):
        return
    datafs, blobs = server_files(root, server)
    conf = server.get("zeoraid-conf") or server.get("zeo-conf")
    for part in sections.backups():
        backup = sections.get(part)
        sections.set_default(part, "datafs", datafs)
        if blobs and not backup.get("blob_storage") and not backup.get("blob-storage") and is_true(backup.get("backup_blobs", "true")):
            if conf and not mentions(os.path.join(root, conf), blobs):
                raise zc.buildout.UserError(
                    f"[{part}] cannot tell which blob directory to back up, because [{name}] has its own configuration file; "
                    f"set blob_storage and datafs in [{part}] to the blob-dir and path of a backend in {conf}"
                )
            sections.set_default(part, "blob_storage", blobs)
        # The backups stay where they were with plone.recipe.zeoserver.
        for key in "zeo-var", "var":
            owners = [other for other in sections.listed(CLIENT, *SERVERS) if sections.get(other).get(key)]
            if owners:
                if owners[0] == name:
                    sections.set_default(part, "locationprefix", os.path.join(root, server[key]))
                break


def refuse_caches(buildout: Any, name: str, server: Any) -> None:
    """Raises UserError if a backup part names a client's blob cache. All parts must be initialized."""
    sections, root = Sections(buildout), buildout["buildout"]["directory"]
    _, blobs = server_files(root, server)
    for part, backup in list(sections.initialized.items()):
        if part not in sections.backups() or not backup.get("blob_storage") or not is_true(backup.get("backup_blobs", "true")):
            continue
        saved = os.path.realpath(os.path.join(root, backup["blob_storage"]))
        for other in sections.listed(CLIENT):
            client = sections.get(other)
            if not is_true(client.get("zeo-client", "")) or is_true(client.get("shared-blob", "")) or not client.get("blob-storage"):
                continue
            caches = {os.path.realpath(os.path.join(root, base, client["blob-storage"])) for base in ("", client.get("var", "var"))}
            if saved in caches and saved != os.path.realpath(os.path.join(root, blobs)):
                raise zc.buildout.UserError(
                    f"[{part}] blob_storage is {saved}, the blob cache of [{other}], so the backup would lack blobs; "
                    f"remove the option, or set it to the blob directory of [{name}]"
                )
