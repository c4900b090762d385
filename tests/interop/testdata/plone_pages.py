"""Creates a Plone site, and times its pages with empty caches.

  plone_pages.py make INSTANCE         creates a Zope instance with a site of 500 documents
  plone_pages.py convert INSTANCE DSN  copies its database to RelStorage on PostgreSQL
  plone_pages.py measure INSTANCE      answers each line of JSON on standard input with one line

A request has the keys "client" and "address", which open_storage describes, and "page". The reply
has the page's "seconds" and "loads". With "replay", the page is not rendered: only the loads that it
made on the instance's own file are repeated. One process measures all storages, so that compiled
templates and Plone's own caches are equally warm for each of them.
"""
import base64
import gc
import io
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import transaction
import ZODB
import ZODB.config
import Zope2
from Zope2.Startup.run import make_wsgi_app
from ZPublisher.WSGIPublisher import publish_module

FOLDERS, DOCUMENTS = 10, 50
PROFILES = ["plone.app.contenttypes:default", "plonetheme.barceloneta:default", "plone.restapi:default"]


def start_zope(instance):
    make_wsgi_app({}, os.path.join(instance, "etc", "zope.conf"))


def make(instance: str, extend: Callable[[Any], None] = lambda site: None, documents: int = DOCUMENTS) -> None:
    script = os.path.join(os.path.dirname(sys.executable), "mkwsgiinstance")
    subprocess.run([script, "-d", instance, "-u", "admin:admin"], check=True)
    start_zope(instance)
    # Plone's modules can be imported only after Zope has started.
    from plone import api
    from plone.app.textfield.value import RichTextValue
    from Products.CMFPlone.factory import addPloneSite
    from Testing.makerequest import makerequest
    from zope.component.hooks import setSite
    from zope.globalrequest import setRequest

    from AccessControl.SecurityManagement import newSecurityManager  # isort: skip

    app = makerequest(Zope2.app())
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    newSecurityManager(None, app.acl_users.getUserById("admin").__of__(app.acl_users))
    site = addPloneSite(app, "Plone", extension_ids=PROFILES)
    setSite(site)
    chance = random.Random(1)

    def words(count, vocabulary=5000):
        return [f"w{chance.randrange(vocabulary)}" for _ in range(count)]

    for number in range(FOLDERS * documents):
        name, position = f"f{number // documents}", number % documents
        if position % 5 == 0:
            transaction.commit()
        if position == 0:
            api.content.create(site, "Folder", id=name, title=f"Folder {name}")
        text = RichTextValue(f"<p>{' '.join(words(150))} common</p>", "text/html", "text/x-html-safe")
        title = " ".join(words(4))
        api.content.create(site[name], "Document", id=f"page-{position}", title=title, subject=words(2, 40), text=text)
    extend(site)
    transaction.commit()
    render(f"/Plone/f7/page-{31 % documents}")  # the first view of a site writes, and the servers' copies need those objects
    Zope2.DB.pack()
    Zope2.DB.close()


def open_storage(client: str, address: str, blobs: str = "") -> Any:
    """Opens a file's path, a PostgreSQL DSN, or host:port with ZEO's client or with ours.

    A writer names a directory for its blob cache, and also gets a cache of 128 MB.
    """
    if client == "file":
        return ZODB.config.storageFromString(f"<filestorage>\npath {address}\n</filestorage>")
    if client == "relstorage":
        cache = f"shared-blob-dir false\nblob-dir {blobs}\ncache-local-mb 128\n" if blobs else ""
        section = f"<relstorage>\nkeep-history false\n{cache}<postgresql>\ndsn {address}\n</postgresql>\n</relstorage>"
        return ZODB.config.storageFromString("%import relstorage\n" + section)
    if client == "zeoraid":
        from zeoraid.client import ClientStorage
    else:
        from ZEO.ClientStorage import ClientStorage
    host, port = address.rsplit(":", 1)
    options = {"blob_dir": blobs, "cache_size": 128 << 20} if blobs else {}
    return ClientStorage((host, int(port)), **options)


def convert(instance, dsn):
    source = open_storage("file", os.path.join(instance, "var", "Data.fs"))
    target = open_storage("relstorage", dsn)
    target.copyTransactionsFrom(source)
    target.close()
    source.close()


def environment(page: str) -> dict[str, Any]:
    path, _, query = page.partition("?")
    rest = "/@" in path and "/@@" not in path
    return {
        "REQUEST_METHOD": "GET",
        "SCRIPT_NAME": "",
        "PATH_INFO": path,
        "QUERY_STRING": query,
        "SERVER_NAME": "127.0.0.1",
        "SERVER_PORT": "80",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "HTTP_ACCEPT": "application/json" if rest else "text/html",
        "HTTP_AUTHORIZATION": "Basic " + base64.b64encode(b"admin:admin").decode(),
        "wsgi.input": io.BytesIO(),
        "wsgi.url_scheme": "http",
    }


def render(page):
    statuses = []
    b"".join(publish_module(environment(page), lambda status, headers, error=None: statuses.append(status)))
    if statuses != ["200 OK"]:
        raise AssertionError(f"{page}: {statuses}")


def record(page):
    """Warms up the process for a page, and returns the oids that it loads with an empty cache."""
    db = Zope2.bobo_application._db = Zope2.DB
    render(page)
    db.cacheMinimize()
    oids, load = [], db.storage.loadBefore
    db.storage.loadBefore = lambda oid, before: oids.append(oid) or load(oid, before)
    render(page)
    del db.storage.loadBefore
    return oids


def time_page(oids, client, address, page, replay=False):
    db = ZODB.DB(open_storage(client, address), class_factory=Zope2.DB.classFactory, cache_size=30000)
    Zope2.bobo_application._db = db
    connection = db.open(transaction.TransactionManager())
    load = connection._storage.load
    if not replay:
        connection.close()  # the page gets it from the pool
    gc.collect()
    started = time.perf_counter()
    if replay:
        for oid in oids:
            load(oid)
    else:
        render(page)
    seconds = time.perf_counter() - started
    if replay:
        connection.close()
    db.close()
    return {"seconds": seconds, "loads": len(oids)}


def measure(instance):
    start_zope(instance)
    traces = {}
    for line in sys.stdin:
        request = json.loads(line)
        page = request["page"]
        if page not in traces:
            traces[page] = record(page)
            gc.collect()
            gc.freeze()  # a full collection of Plone's modules would take longer than a page
        print(json.dumps(time_page(traces[page], **request)), flush=True)


if __name__ == "__main__":
    {"make": make, "convert": convert, "measure": measure}[sys.argv[1]](*sys.argv[2:])
