"""The fixtures for the tests of zeoraid-undelete on Plone. They need zeoraid on the PATH:

    PYTHONPATH=python python -m unittest discover -s python/tests/undelete [-k NAME]

All tests share one server and one site. Each works in a folder of its own, and most compare what
the REST API, the catalog and Plone's tools show before a deletion and after the return. A test
must not rely on the history before its own start, which another test may have packed.
"""

from __future__ import annotations

import atexit
import base64
import difflib
import functools
import io
import json
import logging
import os
import shutil
import subprocess
import tempfile
import unittest
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any
from unittest import mock

import PIL.Image
import transaction
import webtest
import Zope2
from AccessControl.SecurityManagement import newSecurityManager, noSecurityManager
from DateTime import DateTime
from Testing.makerequest import makerequest
from zeoraid.undelete import main
from zeoraid.undelete._start import release_held
from zope.component import getUtility
from zope.component.hooks import site as current_site
from zope.globalrequest import clearRequest, setRequest
from zope.lifecycleevent.interfaces import IObjectAddedEvent
from Zope2.Startup.run import make_wsgi_app

SERVER = """
<zeo>
  address {dir}/zeo.sock
</zeo>
<filestorage 1>
  path {dir}/Data.fs
  blob-dir {dir}/blobs
</filestorage>
<filestorage mounted>
  path {dir}/Mounted.fs
</filestorage>
<admin>
  address 127.0.0.1:0
</admin>
"""
ZOPE = """
instancehome {dir}
clienthome {dir}
<zodb_db main>
  cache-size 50000
  mount-point /
  <zeoclient>
    server {dir}/zeo.sock
    blob-dir {dir}/cache
  </zeoclient>
</zodb_db>
<zodb_db mounted>
  mount-point /mounted
  mount-point /Plone/mounted
  mount-point /Languages/portal_catalog
  container-class OFS.Folder.Folder
  <zeoclient>
    server {dir}/zeo.sock
    storage mounted
  </zeoclient>
</zodb_db>
"""
DIR = Path(tempfile.mkdtemp(prefix="undelete-"))
WEB: Any = None


@functools.cache
def start() -> None:
    """Start the server and Zope, which then run until the process exits."""
    global WEB
    stack = ExitStack()
    atexit.register(stack.close)
    stack.callback(shutil.rmtree, DIR, ignore_errors=True)
    (DIR / "zeo.conf").write_text(SERVER.format(dir=DIR))
    (DIR / "zope.conf").write_text(ZOPE.format(dir=DIR))
    (DIR / "inituser").write_text("admin:admin")
    serve = ["zeoraid", "serve", "-config", str(DIR / "zeo.conf")]
    log = stack.enter_context((DIR / "log").open("w"))
    server = stack.enter_context(subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=log))
    stack.callback(server.terminate)
    assert server.stdout and server.stdout.readline(), (DIR / "log").read_text()
    warnings.simplefilter("ignore")
    WEB = webtest.TestApp(make_wsgi_app({}, str(DIR / "zope.conf")))
    logging.disable(logging.WARNING)
    from plone import api
    from Products.CMFPlone.factory import addPloneSite

    with script() as app:
        profiles = ["plone.app.contenttypes", "plone.restapi", "plone.app.discussion", "plone.app.iterate"]
        addPloneSite(app, "Plone", extension_ids=[f"{name}:default" for name in profiles])
    with script() as app:
        api.portal.set_registry_record("plone.app.discussion.interfaces.IDiscussionSettings.globally_enabled", True)
        app.Plone.portal_types.Document.behaviors += ("plone.allowdiscussion",)
        app.Plone.acl_users.userFolderAddUser("editor", "editor", ["Manager"], [])
    if copy := os.environ.get("RAIDSTORAGE_SITE_COPY"):  # for the tests of the Go package zodb
        add("/Plone/about", "Folder")
        text = {"content-type": "text/html", "data": "<p>We are open from 10 to 4.</p>"}
        add("/Plone/about/hours", title="Winter hours", text=text)
        stack.callback(shutil.copy, DIR / "Data.fs", copy)


@contextmanager
def script(site: str = "Plone") -> Iterator[Any]:
    """Yield the root object in a transaction without a user or a description, and commit that."""
    transaction.begin()
    app = makerequest(Zope2.app())
    app.REQUEST["PARENTS"] = [app]
    setRequest(app.REQUEST)
    newSecurityManager(None, app.acl_users.getUser("admin").__of__(app.acl_users))
    try:
        with current_site(app.get(site)):
            yield app
            transaction.commit()
    finally:
        release_held(app.REQUEST)
        transaction.abort()
        noSecurityManager()
        clearRequest()
        app._p_jar.close()


def request(method: str, path: str, user: str = "admin", accept: str = "application/json", **more: Any) -> Any:
    login = base64.b64encode(f"{user}:{user}".encode()).decode()
    return WEB.request(path, method=method, headers={"Accept": accept, "Authorization": f"Basic {login}"}, **more)


def rest(method: str, path: str, body: Any = None, user: str = "admin") -> Any:
    more: dict[str, Any] = {} if body is None else {"body": json.dumps(body).encode(), "content_type": "application/json"}
    response = request(method, path, user, **more)
    return json.loads(response.body) if response.body else None


def add(path: str, kind: str = "Document", user: str = "admin", **fields: Any) -> Any:
    container, _, name = path.rpartition("/")
    return rest("POST", container, {"@type": kind, "id": name, "title": name.title(), **fields}, user)


def add_image(path: str, **fields: Any) -> Any:
    picture = io.BytesIO()
    PIL.Image.linear_gradient("L").save(picture, "PNG")
    data = base64.b64encode(picture.getvalue()).decode()
    return add(path, "Image", image={"data": data, "encoding": "base64", "content-type": "image/png"}, **fields)


def link(target: Any) -> dict[str, str]:
    return {"content-type": "text/html", "data": f'<p>Findable <a href="resolveuid/{target["UID"]}">link</a></p>'}


def share(path: str, name: str, **roles: bool) -> None:
    rest("POST", f"{path}/@sharing", {"entries": [{"id": name, "type": "user", "roles": roles}]})


def register(name: str) -> None:
    with script() as app:
        app.Plone.acl_users.userFolderAddUser(name, "a password", ["Member"], [])


def roles_of(path: str) -> dict[str, tuple[str, ...]]:
    with script() as app:
        return dict(app.unrestrictedTraverse(path).get_local_roles())


def command(*arguments: str) -> tuple[int, str]:
    out = io.StringIO()
    with redirect_stdout(out), redirect_stderr(out):
        status = main(arguments)
    noSecurityManager()
    return status, out.getvalue()


def last_tid() -> str:
    return str(Zope2.DB.lastTransaction().hex())


def pack() -> None:
    """Pack, and empty the caches, which would stand in for what the pack has removed."""
    Zope2.DB.pack()
    Zope2.DB.storage._cache.clear()
    Zope2.DB.cacheMinimize()
    Zope2.DB.historical_pool.clear()
    for file in (DIR / "cache").rglob("*.blob"):
        file.unlink()


def tool_state(top: str) -> dict[str, Any]:
    """Return the entries of the catalog and of Plone's tools for everything under top."""
    from plone.app.contentrules.rule import get_assignments
    from plone.contentrules.engine.interfaces import IRuleStorage
    from zc.relation.interfaces import ICatalog
    from zope.intid.interfaces import IIntIds

    state: dict[str, Any] = {}
    with script(top.split("/")[1]) as app:
        site = app[top.split("/")[1]]
        catalog, intids, relations = site.portal_catalog, getUtility(IIntIds), getUtility(ICatalog)
        for brain in catalog.unrestrictedSearchResults(path=top):
            obj, rid = brain.getObject(), brain.getRID()
            indexes = {k: sorted(v) if isinstance(v, list) else v for k, v in catalog.getIndexDataForRID(rid).items()}
            entry = state[brain.getPath()] = {"indexes": repr(indexes), "metadata": repr(catalog.getMetadataForRID(rid))}
            if brain.portal_type == "Discussion Item":
                continue
            intid = intids.getId(obj)
            entry["intid"] = f"{intid} {intids.getObject(intid).getPhysicalPath()}"
            entry["owner"] = repr((obj.getOwnerTuple(), obj.get_local_roles()))
            entry["versions"] = repr([(v.version_id, v.object.title) for v in site.portal_repository.getHistory(obj)])
            for end in "from_id", "to_id":
                found = relations.findRelations({end: intid})
                entry[end] = repr(sorted((r.from_attribute, r.from_path, r.to_path, r.isBroken()) for r in found))
        state["rules"] = {name: list(get_assignments(rule)) for name, rule in getUtility(IRuleStorage).items()}
    return state


def state(top: str) -> dict[str, Any]:
    """Return everything that the REST API and the tools show under top."""
    found = {"search": rest("GET", f"{top}/@search?SearchableText=findable&sort_on=path&metadata_fields=_all")}
    for path, entry in tool_state(top).items():
        found.update({f"{path} {key}": value for key, value in entry.items()})
        if "intid" not in entry:
            continue
        item = found[path] = rest("GET", f"{path}?expand=workflow,breadcrumbs")
        for service in "@sharing", "@history", "@aliases", "@comments":
            found[f"{path}/{service}"] = rest("GET", f"{path}/{service}")
        if image := item.get("image"):
            for url in image["download"], image["scales"]["thumb"]["download"]:
                found[url] = request("GET", url, accept="*/*").body
    return found


def difference(key: str, old: Any, new: Any) -> str:
    lines = difflib.unified_diff(repr(old).split(", "), repr(new).split(", "), lineterm="", n=0)
    return " ".join([key, *(line for line in list(lines)[2:] if not line.startswith("@@"))])


class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        start()

    def setUp(self) -> None:
        self.top = "/Plone/" + self.id().rpartition(".test_")[2]
        self.news = f"{self.top}/news"
        add(self.top, "Folder")
        self.start = last_tid()

    def expect(self, status: int, pattern: str, *arguments: str) -> str:
        got, out = command(*arguments)
        self.assertEqual(got, status, out)
        self.assertRegex(out, pattern)
        return out

    def refused(self, pattern: str, *arguments: str) -> None:
        tid = last_tid()
        self.expect(3, pattern, *arguments, "-yes")
        self.assertEqual(last_tid(), tid)

    def listed(self, *arguments: str) -> list[Any]:
        out = self.expect(0, ".", "-json", "-since", self.start, *arguments)
        return [json.loads(line) for line in out.splitlines() if line.startswith("{")]

    def assert_state(self, expected: dict[str, Any]) -> None:
        got = state(self.top)
        differing = [key for key in {*got, *expected} if got.get(key) != expected.get(key)]
        if differing:
            self.fail("\n".join(difference(key, expected.get(key), got.get(key)) for key in sorted(differing)))

    @contextmanager
    def fault(self, action: Callable[[Any], object]) -> Iterator[None]:
        """Call action with the Site after each step that attaches an item."""
        from zeoraid.undelete._site import Site

        attach = Site.attach

        def faulty(site: Site, *arguments: Any) -> None:
            attach(site, *arguments)
            action(site)

        with mock.patch.object(Site, "attach", faulty):
            yield

    def small_folder(self) -> None:
        add(self.news, "Folder")
        add(f"{self.news}/page")

    def full_folder(self) -> None:
        """Create news, with every kind of data that a deletion removes, between two pages."""
        from plone.app.contentrules.api import assign_rule
        from plone.app.contentrules.rule import Rule
        from plone.contentrules.engine.interfaces import IRuleStorage

        first = add(f"{self.top}/first")
        add(self.news, "Folder", "editor")
        add(f"{self.news}/inner", "Folder")
        two = add(f"{self.news}/inner/old-name", text=link(first), relatedItems=[first["UID"]])
        rest("PATCH", f"{self.news}/inner/old-name", {"id": "two"})
        one = add(f"{self.news}/one", user="editor", text=link(two), relatedItems=[two["UID"]], allow_discussion=True)
        rest("PATCH", f"{self.news}/one", {"title": "Second version"})
        rest("POST", f"{self.news}/one/@workflow/publish")
        rest("POST", f"{self.news}/one/@comments", {"text": "A findable comment"})
        rest("POST", f"{self.news}/@aliases", {"items": [{"path": f"/alias-of-{first['UID']}"}]})
        rest("POST", f"{self.news}/@sharing", {"entries": [{"id": "editor", "type": "user", "roles": {"Reader": True}}]})
        add_image(f"{self.news}/photo")
        add(f"{self.top}/last", text=link(one), relatedItems=[one["UID"], first["UID"]])
        with script() as app:
            news = app.unrestrictedTraverse(self.news)
            news.setDefaultPage("one")
            news.moveObjectsToTop(["photo"])
            rule = getUtility(IRuleStorage)[first["UID"]] = Rule()
            rule.event = IObjectAddedEvent
            assign_rule(news, first["UID"])
        self.age()
        rest("GET", f"{self.news}/photo")  # creates the scales

    def age(self) -> None:
        """Set the modification dates to the past. This also updates what Plone has left stale in its catalog."""
        with script() as app:
            for brain in app.Plone.portal_catalog(path=self.top, portal_type=["Folder", "Document", "Image"]):
                obj = brain.getObject()
                obj.modification_date = DateTime("2019/05/01 12:00 UTC")
                app.Plone.portal_catalog.catalog_object(obj)
