"""Starts Zope with the configuration of an instance that may be running.

The caches that the configuration names belong to that instance, so this process gets its own.
"""

from __future__ import annotations

import atexit
import itertools
import logging
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ._text import Refused, one_line

CONNECT_SECONDS = 30  # the default of ZEO, which <zeoclient> cannot change


def start_zope(config: str | None, writes: bool, scratch_dir: str | None) -> Any:
    """Return Zope's root object, with a request and all permissions."""
    try:
        import Zope2
    except ImportError:
        raise Refused("this Python has no Zope", "install the zeoraid wheel where Zope is installed") from None
    from AccessControl.SecurityManagement import newSecurityManager
    from AccessControl.users import system
    from Testing.makerequest import makerequest
    from zope.globalrequest import setRequest

    if Zope2.bobo_application is None:
        if config is None:
            raise Refused("-config is required", "give the zope.conf of one of the site's instances")
        if not os.path.isfile(config):
            raise Refused(f"{config} is not a file")
        with explained("cannot create a temporary directory"):
            scratch = tempfile.mkdtemp(prefix="zeoraid-cache-", dir=scratch_dir)
        atexit.register(shutil.rmtree, scratch, ignore_errors=True)
        start(config, writes, scratch)
    app = makerequest(Zope2.app())
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    newSecurityManager(None, system)
    return app


def release_held(request: Any) -> None:
    """Finalize in this thread what Plone has attached to a request that has ended.

    Otherwise the cycle collector does, in any thread. A finalizer that loads an object would block ZEO's networking thread forever.
    """
    request._held = ()


def start(config: str, writes: bool, scratch: str) -> None:
    """Do what Zope's make_wsgi_app does, but adapt the configuration first."""
    from App.config import setConfiguration
    from Zope2.Startup import get_wsgi_starter
    from Zope2.Startup.handlers import handleWSGIConfig
    from Zope2.Startup.options import ZopeWSGIOptions

    os.environ.setdefault("ZEO_TMP", scratch)  # buildout's recipe names it as the place of a persistent cache
    with explained(f"cannot use {config}"):
        options = ZopeWSGIOptions(configfile=os.path.abspath(config))()
        root = options.configroot
        root.environment.pop("CHAMELEON_CACHE", None)
        handleWSGIConfig(root, options.confighandlers)
        setConfiguration(root)
        main = root.dbtab.mount_paths.get("/")
    for name, database in root.dbtab.db_factories.items():
        found = list(sections(database))
        servers = [address(server) for section in found for server in getattr(section, "server", ())]
        with explained(f"cannot open the database {name}{' at ' * bool(servers)}{', '.join(servers)}"):
            for section in found:
                use_own_caches(section, scratch)
                if section.getSectionType() == "filestorage":
                    share_file(section, writes)
                if writes and name == main and is_volatile(section):
                    raise Refused(f"the database {name} is a <demostorage>, which would discard the changes")
            root.dbtab.getDatabase(name=name)
    with explained(f"cannot start Zope with {config}"):
        starter = get_wsgi_starter()
        starter.setConfiguration(root)
        starter.prepare()


def sections(value: Any) -> Iterator[Any]:
    """Yield the section of a database or a storage, and those of the storages that it wraps."""
    section: Any = getattr(value, "config", None)
    if isinstance(value, list):
        for item in value:
            yield from sections(item)
    elif hasattr(section, "getSectionAttributes"):
        yield section
        for name in section.getSectionAttributes():
            yield from sections(getattr(section, name))


def address(server: Any) -> str:
    return ":".join(map(str, server.address)) if isinstance(server.address, tuple) else str(server.address)


def use_own_caches(section: Any, scratch: str) -> None:
    if section.getSectionType() in ("zeoclient", "clientstorage"):
        section.client = section.var = section.cache_path = None
        section.wait = True
        section.wait_timeout = min(getattr(section, "wait_timeout", None) or CONNECT_SECONDS, CONNECT_SECONDS)
    # Any other blob directory is the database's own.
    if getattr(section, "blob_dir", None) and not getattr(section, "shared_blob_dir", True):
        section.blob_dir = tempfile.mkdtemp(dir=scratch)


def share_file(section: Any, writes: bool) -> None:
    """Make a FileStorage read-only if another process has it open for writing."""
    from zc.lockfile import LockError, LockFile

    os.stat(section.path)  # Zope would create an empty database
    section.create = False
    try:
        if not section.read_only:
            LockFile(f"{section.path}.lock").close()
    except LockError:
        if writes:
            hint = "stop that instance first; only a list or a preview works while it runs"
            raise Refused(f"{section.path} is locked by a running instance, which alone can write to it", hint) from None
        section.read_only = True


def is_volatile(section: Any) -> bool:
    return section.getSectionType() == "demostorage" and all(part.name != "changes" for part in section.factories)


@contextmanager
def explained(action: str) -> Iterator[None]:
    """Turn an error into a refusal of one line. ZEO only logs why a server has rejected it."""
    logged: list[str] = []

    class Recorder(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            logged[:] = [record.getMessage()]

    logger, recorder = logging.getLogger("ZEO"), Recorder(logging.ERROR)
    logger.addHandler(recorder)
    try:
        yield
    except Refused:
        raise
    except Exception as error:  # storages and add-ons raise their own types
        raise Refused(f"{action}: {one_line(error)}{''.join(f' ({one_line(text)})' for text in logged)}") from error
    finally:
        logger.removeHandler(recorder)


@contextmanager
def previewing(db: Any) -> Iterator[None]:
    """Let a preview create objects in a read-only database, which allocates no oids. Nothing may be committed."""
    storage, numbers = db.storage, itertools.count(2**62)
    if not storage.isReadOnly():
        yield
        return
    allocate, storage.new_oid = storage.new_oid, lambda: next(numbers).to_bytes(8, "big")
    try:
        yield
    finally:
        storage.new_oid = allocate
