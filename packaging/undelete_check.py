"""Tests zeoraid-undelete on Plone. The step plone of .ci/run runs this, with zeoraid on the PATH.

All tests share one server and one site. Each works in a folder of its own, and most compare what
the REST API, the catalog and Plone's tools show before a deletion and after the return.
"""

from __future__ import annotations

import base64
import difflib
import io
import json
import logging
import os
import re
import shutil
import subprocess
import tempfile
import threading
import unittest
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import PIL.Image
import transaction
import webtest
import Zope2
from AccessControl.SecurityManagement import newSecurityManager, noSecurityManager
from DateTime import DateTime
from persistent.mapping import PersistentMapping
from persistent.timestamp import TimeStamp
from Testing.makerequest import makerequest
from zeoraid.undelete import Refused, main, undelete
from zeoraid.undelete._text import parse_time, tid_at
from ZODB.Connection import TransactionMetaData
from ZODB.serialize import ObjectWriter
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


def setUpModule() -> None:
    global WEB
    stack = ExitStack()
    unittest.addModuleCleanup(stack.close)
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
        from zeoraid.undelete._site import Site

        register = Site.register

        def faulty(site: Site) -> None:
            register(site)
            action(site)

        with mock.patch.object(Site, "register", faulty):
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


class Returning(Case):
    def test_folder_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", self.news, user="editor")
        deleted = last_tid()
        add("/Plone/later-work")
        tid = last_tid()
        self.expect(0, f'{deleted} .* editor +5 items  {self.news}  "News"\n5 items would return.*\ndry run', self.news)
        self.assertEqual(last_tid(), tid)
        self.expect(0, f"5 items returned to {self.news}\n$", self.news, "-yes")
        self.assert_state(before)
        rest("GET", "/Plone/later-work")
        self.refused("already back", self.news)
        # The content must also work as before.
        rest("PATCH", f"{self.news}/one/@history", {"version": 0})
        self.assertEqual(rest("GET", f"{self.news}/one")["title"], "One")
        rest("DELETE", self.news)
        self.expect(0, "5 items returned", self.news, "-yes")

    def test_default_page_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        rest("DELETE", f"{self.news}/one")
        (entry,) = self.listed()
        self.expect(0, "1 item returned", "-tid", entry["tid"], "-oid", entry["oid"], "-yes")
        self.assert_state(before)
        with script() as app:
            self.assertEqual(app.unrestrictedTraverse(self.news).getDefaultPage(), "one")

    def test_items_of_one_transaction_return_together(self) -> None:
        first = add(f"{self.top}/a")
        second = add(f"{self.top}/b", relatedItems=[first["UID"]], text=link(first))
        rest("PATCH", f"{self.top}/a", {"relatedItems": [second["UID"]]})
        add(f"{self.top}/c")
        self.age()
        before = state(self.top)
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_delObjects(["a", "b"])
        self.expect(0, "(?s)returned.*returned", "-tid", last_tid(), "-yes")
        self.assert_state(before)

    def test_taken_name(self) -> None:
        self.small_folder()
        uid = rest("GET", f"{self.news}/page")["UID"]
        rest("DELETE", self.news)
        add(self.news, title="Newer")
        self.refused("is taken\n.*-as NAME", self.news)
        for name in "a/b", "_a", "", "portal_catalog":
            self.refused("is not allowed", self.news, "-as", name)
        self.expect(0, f"returned to {self.top}/old", self.news, "-as", "old", "-yes")
        self.assertEqual(rest("GET", self.news)["title"], "Newer")
        self.assertEqual(rest("GET", f"{self.top}/old")["id"], "old")
        (found,) = rest("GET", f"/Plone/@search?UID={uid}")["items"]
        self.assertRegex(found["@id"], f"{self.top}/old/page$")
        self.refused(f"already back, at {self.top}/old", self.news, "-as", "again")

    def test_moved_container(self) -> None:
        self.small_folder()
        rest("DELETE", f"{self.news}/page")
        rest("PATCH", self.news, {"id": "renamed"})
        add(self.news, "Folder")
        self.expect(0, f"return to {self.top}/renamed/page", f"{self.top}/renamed/page")
        self.expect(0, f"returned to {self.top}/renamed/page", f"{self.news}/page", "-yes")
        self.assertEqual(rest("GET", f"{self.top}/renamed")["items_total"], 1)

    def test_deleted_container(self) -> None:
        self.small_folder()
        rest("DELETE", f"{self.news}/page")
        rest("DELETE", self.news)
        self.refused(f"its container {self.news} has been deleted too", f"{self.news}/page")
        self.expect(0, "(?s)1 item returned.*1 item returned", self.news, f"{self.news}/page", "-yes")

    # Without rule B16: A pack removes objects that were written but not yet attached. A page that
    # was moved out loses its later edits.
    def test_child_that_was_moved_out_stays(self) -> None:
        from plone import api

        self.small_folder()
        add(f"{self.news}/other")
        add(f"{self.top}/stray")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            api.content.move(top.news.page, top)
            api.content.move(top.stray, top.news)
            top.news.manage_delObjects(["other"])
            top.manage_delObjects(["news"])
        self.assertEqual([entry["path"] for entry in self.listed()], [self.news, f"{self.top}/stray"])
        rest("PATCH", f"{self.top}/page", {"title": "Edited"})
        page = rest("GET", f"{self.top}/page")
        self.expect(1, f"2 items returned.*\n.*{self.news}/page is at {self.top}/page now", self.news, "-yes")
        self.assertEqual(rest("GET", f"{self.top}/page"), page)
        self.assertEqual([item["title"] for item in rest("GET", self.news)["items"]], ["Other"])
        with script() as app:
            self.assertEqual(app.unrestrictedTraverse(self.news).objectIds(), ["other"])

    def test_imported_copy(self) -> None:
        self.small_folder()
        rest("PATCH", f"{self.news}/page", {"title": "Second version"})
        history = rest("GET", f"{self.news}/page/@history")
        with script() as app:
            exported = app._p_jar.exportFile(app.unrestrictedTraverse(self.news)._p_oid)
        rest("DELETE", self.news)
        deleted = last_tid()
        with script() as app, exported:
            exported.seek(0)
            copy = app._p_jar.importFile(exported)
            copy._setId("copy")
            app.unrestrictedTraverse(self.top)._setObject("copy", copy)
        self.refused(f"{self.top}/copy has the UID of {self.news}", self.news)
        rest("DELETE", f"{self.top}/copy")
        self.expect(0, "2 items returned", "-tid", deleted, "-yes")
        self.assertEqual(rest("GET", f"{self.news}/page/@history"), history)

    def test_later_work_is_kept_and_losses_are_listed(self) -> None:
        from plone.app.redirector.interfaces import IRedirectionStorage
        from zope.intid.interfaces import IIntIds
        from zope.keyreference.interfaces import IKeyReference

        self.full_folder()
        with script() as app:
            intid = getUtility(IIntIds).getId(app.unrestrictedTraverse(f"{self.news}/inner/two"))
            (alias,) = getUtility(IRedirectionStorage).redirects(self.news)
        rest("DELETE", self.news)
        rest("PATCH", f"{self.top}/last", {"relatedItems": [], "title": "Edited"})
        rest("DELETE", f"{self.top}/first")
        add(f"{self.top}/newer")
        with script() as app:
            getUtility(IRedirectionStorage).add(alias, f"{self.top}/last")
            intids, key = getUtility(IIntIds), IKeyReference(app.unrestrictedTraverse(f"{self.top}/newer"))
            del intids.refs[intids.ids[key]]
            intids.refs[intid], intids.ids[key] = key, intid
        last = rest("GET", f"{self.top}/last")
        out = self.expect(1, "5 items returned", self.news, "-yes")
        self.assertIn(f"relatedItems from {self.top}/last to {self.news}/one is gone", out)
        self.assertIn(f"relatedItems from {self.news}/inner/two to {self.top}/first is broken", out)
        self.assertIn(f"the redirect from {alias}", out)
        for field in "title", "modified", "relatedItems":
            self.assertEqual(rest("GET", f"{self.top}/last")[field], last[field])
        self.assertEqual([item["title"] for item in rest("GET", f"{self.news}/one")["relatedItems"]], ["Old-Name"])
        with script() as app:
            self.assertEqual(getUtility(IIntIds).getObject(intid).id, "newer")
            self.assertEqual(getUtility(IRedirectionStorage).get(alias), f"{self.top}/last")
        self.expect(0, "1 item returned", f"{self.top}/first", "-yes")
        self.assertEqual([item["title"] for item in rest("GET", f"{self.news}/inner/two")["relatedItems"]], ["First"])

    def test_earlier_deletion_of_an_item_that_was_edited_since(self) -> None:
        add(self.news)
        rest("DELETE", self.news)
        first = last_tid()
        with script() as app:
            self.assertEqual(undelete(app, self.news), [])
        rest("PATCH", self.news, {"title": "Edited"})
        rest("DELETE", self.news)
        self.refused("has been changed after this deletion", "-tid", first)
        self.expect(0, '"Edited"', self.news, "-yes")

    def test_subsite_leaves_the_utilities_of_its_site_alone(self) -> None:
        from five.localsitemanager import make_objectmanager_site

        self.small_folder()
        with script() as app:
            make_objectmanager_site(app.unrestrictedTraverse(self.news))
        rest("DELETE", self.news)
        add(f"{self.top}/later")
        self.expect(0, "2 items returned", self.news, "-yes")
        written = [record.data for txn in Zope2.DB.storage.iterator(Zope2.DB.lastTransaction()) for record in txn]
        self.assertFalse([data for data in written if b"RedirectionStorage" in data[:80]])

    def test_catalog_of_plain_zope(self) -> None:
        from Products.ZCatalog.ZCatalog import ZCatalog

        with script() as app:
            app.manage_addFolder("plain")
            app.plain._setObject("Catalog", ZCatalog("Catalog"))
            app.plain.Catalog.addIndex("title", "FieldIndex")
            app.plain.manage_addFolder("a")
            app.plain.a.manage_addFolder("indexed", "Title")
            app.plain.Catalog.catalog_object(app.plain.a.indexed)
        with script() as app:
            app.plain.Catalog.uncatalog_object("/plain/a/indexed")
            app.plain.manage_delObjects(["a"])
        self.expect(0, "2 items returned", "/plain/a", "-as", "b", "-yes")
        with script() as app:
            self.assertEqual([brain.getPath() for brain in app.plain.Catalog.getAllBrains()], ["/plain/b/indexed"])

    def test_catalog_whose_past_is_unknown(self) -> None:
        """This is the case if the catalog is in a database of its own."""
        from zeoraid.undelete._site import Site

        add(self.news, allow_discussion=True)
        rest("POST", f"{self.news}/@comments", {"text": "A comment"})
        self.age()
        before, old = tool_state(self.top), Site.old
        rest("DELETE", self.news)
        with mock.patch.object(Site, "old", lambda site, obj: None if obj == site.catalog else old(site, obj)):
            self.expect(0, "1 item returned", self.news, "-yes")
        self.assertEqual(tool_state(self.top), before)

    def test_working_copy_is_listed(self) -> None:
        add(self.news)
        rest("POST", f"{self.news}/@workingcopy")
        rest("DELETE", f"{self.top}/copy_of_news")
        self.expect(1, "is a working copy", f"{self.top}/copy_of_news")

    @contextmanager
    def racing(self, action: Callable[[], object]) -> Iterator[None]:
        """Let another thread act when the command has done everything but its first commit."""
        from zeoraid.undelete._site import Site

        register, pending = Site.register, [threading.Thread(target=action)]

        def interrupted(site: Site) -> None:
            register(site)
            while pending:
                thread = pending.pop()
                thread.start()
                thread.join()

        with mock.patch.object(Site, "register", interrupted):
            yield

    def test_conflict_is_retried_and_nothing_shows_early(self) -> None:
        self.small_folder()
        rest("DELETE", self.news)
        seen = []

        def edit() -> None:
            seen.append(request("GET", self.news, status="*").status_int)
            add(f"{self.top}/meanwhile")

        with self.racing(edit):
            self.expect(0, "2 items returned", self.news, "-yes")
        self.assertEqual(seen, [404])
        self.assertEqual([item["title"] for item in rest("GET", self.top)["items"]], ["News", "Meanwhile"])

    def test_container_that_is_deleted_meanwhile(self) -> None:
        with script() as app:
            app.manage_addFolder("outer")
            app.outer.manage_addFolder("inner")
            app.outer.inner.manage_addFolder("item")
        with script() as app:
            app.outer.inner.manage_delObjects(["item"])

        def delete() -> None:
            with script() as app:
                app.manage_delObjects(["outer"])

        with self.racing(delete):
            self.expect(3, "has been deleted too", "/outer/inner/item", "-yes")


class Listing(Case):
    def test_every_way_to_delete_and_no_move(self) -> None:
        for name in "classic", "zmi", "rest", "script", "moved", "renamed":
            add(f"{self.top}/{name}")
        add(self.news, "Folder", title="Line\u202e\x1b[2J می\u200cشود")
        rest("POST", f"{self.news}/@move", {"source": f"{self.top}/moved"})
        rest("PATCH", f"{self.top}/renamed", {"id": "other"})
        page = request("GET", f"{self.top}/classic/delete_confirmation", "editor", "text/html").text
        token = re.findall(r'name="_authenticator" value="(\w+)"', page)[0]
        for view, form in {
            "classic/delete_confirmation": {"form.buttons.Delete": "Delete"},
            "manage_delObjects": {"ids:list": "zmi"},
        }.items():
            request("POST", f"{self.top}/{view}", "editor", "text/html", POST={**form, "_authenticator": token})
        rest("DELETE", f"{self.top}/rest")
        with script() as app:
            app.unrestrictedTraverse(self.top)._delObject("script", suppress_events=True)
        rest("DELETE", self.news)
        self.assertEqual(
            [(entry["user"], entry["path"].rpartition("/")[2], entry["items"]) for entry in self.listed()],
            [("admin", "news", 2), ("", "script", 1), ("admin", "rest", 1), ("editor", "zmi", 1), ("editor", "classic", 1)],
        )
        self.assertIn('"Line\\u202e\\x1b[2J می\u200cشود"', self.expect(0, ".", "-since", self.start))
        self.refused("found no deletion", f"{self.top}/renamed")
        self.expect(0, "1 item returned", f"{self.top}/script", "-yes")
        self.assertEqual([entry["path"] for entry in self.listed() if entry["back"]], [f"{self.top}/script"])

    def test_list_ends_but_a_path_is_still_found(self) -> None:
        add(self.news)
        rest("DELETE", self.news)
        for count in range(150):
            with script() as app:
                app.counter = count
        with mock.patch("zeoraid.undelete._command.SEARCHED", 100):
            self.assertNotIn(self.news, self.expect(0, "searched back to .*-since"))
            self.expect(0, self.news, "-since", self.start)
            self.expect(0, "would return", self.news)

    def test_large_folder(self) -> None:
        from OFS.Folder import Folder
        from Products.BTreeFolder2.BTreeFolder2 import BTreeFolder2

        names = [f"{n:03}" for n in range(100)]
        with script() as app:
            app._setObject("large", BTreeFolder2("large"))
        for name in names:  # buckets split
            with script() as app:
                app.large._setObject(name, Folder(name))
        for name in names:  # and become empty
            with script() as app:
                app.large._delObject(name)
        self.assertEqual([entry["path"] for entry in self.listed()], [f"/large/{name}" for name in reversed(names)])
        self.assertEqual(self.expect(0, "searched back to").count("/large/"), 20)
        self.expect(0, "1 item returned", "/large/000", "-yes")

    def test_wrong_arguments(self) -> None:
        self.refused("need a PATH")
        self.refused("found no deletion in transaction", "-tid", last_tid())
        self.refused("found no deletion in transaction", "-tid", "7000000000000000")
        self.refused("not an id", "-oid", "x")
        self.refused("found no deletion of /", "/")
        self.refused("not a database file", self.news, "-source", str(DIR / "zope.conf"))
        self.expect(3, "is not a time", "-since", "soon")
        with script() as app, self.assertRaises(Refused):
            undelete(app, self.news)

    def test_class_name_after_bytes_that_look_like_one(self) -> None:
        from zeoraid.undelete._history import mentions_items

        self.assertTrue(mentions_items(b"\x00cqccOFS.Folder\nFolder\nq"))
        self.assertFalse(mentions_items(b"cBTrees.IIBTree\nIITreeSet\n"))

    def test_arguments_under_bin_instance(self) -> None:
        with mock.patch("sys.argv", ["bin/interpreter", "-c", "bin/zeoraid-undelete", "/nothing"]):
            out = io.StringIO()
            with redirect_stderr(out):
                self.assertEqual(main(), 3)
        self.assertIn("found no deletion of /nothing", out.getvalue())

    def test_times(self) -> None:
        now = datetime(2026, 3, 31, 12, 0)
        for text, expected in {
            "10:42": now.replace(hour=10, minute=42),
            "yesterday 17:30": now - timedelta(hours=18.5),
            "2026-03-31": now.replace(hour=0),
            "2026-03-31 10:42:00 +02:00": datetime(2026, 3, 31, 8, 42, tzinfo=UTC),
            "2026-03-31T10:42:00Z": datetime(2026, 3, 31, 10, 42, tzinfo=UTC),
            "2 hours ago": now - timedelta(hours=2),
            "1h30m": now - timedelta(minutes=90),
        }.items():
            self.assertEqual(parse_time(text, now), tid_at(expected.timestamp()), text)
        self.assertEqual(tid_at(1774953720), TimeStamp(2026, 3, 31, 10, 42, 0).raw())


class Mounted(Case):
    def test_mounted_database(self) -> None:
        from Products.ZODBMountPoint.MountedObject import (
            MountedObject,
            manage_addMounts,
        )

        with script() as app:
            manage_addMounts(app, ["/mounted"])
            app.Plone._setOb("mounted", MountedObject("/Plone/mounted"))
        with script() as app:
            for folder in app.mounted, app.Plone.mounted:
                folder.manage_addFolder("item")
        with script() as app:
            for folder in app.mounted, app.Plone.mounted:
                folder.manage_delObjects(["item"])
        self.assertEqual([entry["path"] for entry in self.listed()], ["/Plone/mounted/item", "/mounted/item"])
        self.expect(0, "1 item returned", "/mounted/item", "-yes")
        self.refused("in another database than its Plone site", "/Plone/mounted/item")
        with script() as app:
            self.assertEqual(app.mounted.objectIds(), ["item"])
            app.Plone._delObject("mounted", suppress_events=True)


class TwoSites(Case):
    def test_one_command_for_two_sites(self) -> None:
        from Products.CMFPlone.factory import addPloneSite

        with script() as app, current_site(None):
            addPloneSite(app, "Second", extension_ids=["plone.app.contenttypes:default", "plone.restapi:default"])
        add("/Second/top", "Folder")
        for top in self.top, "/Second/top":
            add(f"{top}/news", "Folder")
            page = add(f"{top}/news/page")
            add(f"{top}/news/link", "Link", remoteUrl=f"${{portal_url}}/resolveuid/{page['UID']}")
            add(f"{top}/outside", text=link(page))
        search = "/Second/top/@search?portal_type=Link&metadata_fields=getRemoteUrl"
        before = rest("GET", search)
        for top in self.top, "/Second/top":
            rest("DELETE", f"{top}/news")
        self.refused("its container /Second/top/news was deleted", "/Second/top/news/page")
        self.expect(0, "returned to /Second/top/news", self.news, "/Second/top/news", "-yes")
        self.assertEqual(rest("GET", search), before)


class Guarded(Case):
    """Puts faults into the command, which only the guard can stop."""

    # Without rule B17: A mistake about what belongs to the deleted item is committed, and the command reports success.
    def test_every_kind_of_loss_is_refused(self) -> None:
        from BTrees.OOBTree import OOBTree

        target = add(f"{self.top}/target")
        add(f"{self.top}/source", relatedItems=[target["UID"]])
        add(f"{self.top}/linking", text=link(target))
        add(f"{self.top}/folder", "Folder")
        add(f"{self.top}/folder/page")
        add(self.news)
        rest("DELETE", self.news)
        relation = f"relatedItems from {self.top}/source to {self.top}/target"
        faults: list[tuple[str, Callable[[Any], object]]] = [
            (f"remove {self.top}/target\n", lambda site: site.container._delOb("target")),
            (f"remove {self.top}/folder/page\n", lambda site: setattr(site.container.folder, "_tree", OOBTree())),
            ("remove /index_html\n", lambda site: site.container.getPhysicalRoot()._delObject("index_html")),
            (f"entry of {self.top}/target in", lambda site: site.container.target.unindexObject()),
            (f"entry of {self.top}/target in", lambda site: site.catalog.Indexes["UID"]._index.pop(target["UID"])),
            ("entry of .*, and more", lambda site: site.catalog._catalog.clear()),
            (f"intid of {self.top}/target", lambda site: site.intids.unregister(site.container.target)),
            (relation, lambda site: site.relations.unindex(site.container.source.relatedItems[0])),
            (relation, lambda site: site.container.source.relatedItems[0].broken("")),
            ("isReferencing from", lambda site: site.forget_relations(site.intids.getId(site.container.linking))),
        ]
        for number, (pattern, action) in enumerate(faults):
            with self.subTest(number), self.fault(action):
                self.refused(pattern, self.news)
        with self.fault(faults[0][1]):
            self.expect(3, "would remove", self.news)
        self.expect(0, "1 item returned", self.news, "-yes")

    def test_cost_does_not_grow_with_the_site(self) -> None:
        from zeoraid.undelete._guard import Snapshot

        def loads() -> int:
            with mock.patch.object(Snapshot, "setstate", autospec=True, side_effect=Snapshot.setstate) as load:
                self.expect(0, "would return", self.news)
            return int(load.call_count)

        add(self.news)
        rest("DELETE", self.news)
        small, names = loads(), [f"/elsewhere/{n}" for n in range(30_000)]
        with script() as app:  # these fill more than 1,000 buckets
            catalog = app.Plone.portal_catalog._catalog
            added = {rid: name for rid, name in zip(range(-(2**31), 0, 70_000), names) if rid not in catalog.paths}
            catalog.paths.update(added)
            catalog.uids.update({name: rid for rid, name in added.items()})
        large = loads()
        with script() as app:
            catalog = app.Plone.portal_catalog._catalog
            for rid, name in added.items():
                del catalog.paths[rid], catalog.uids[name]
        self.assertLess(large, small + 100)

    def test_relation_that_a_live_item_has_taken_over(self) -> None:
        from zope.lifecycleevent import modified

        target = add(f"{self.top}/target")
        add(self.news, relatedItems=[target["UID"]])
        add(f"{self.top}/heir")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            top.heir.relatedItems = top.news.relatedItems
            top.manage_delObjects(["news"])
            modified(top.heir)
        heir = tool_state(f"{self.top}/heir")
        with mock.patch("zeoraid.undelete._restore.Attempt.is_adopted", return_value=False):
            self.refused(f"would remove the relation relatedItems from {self.top}/heir", self.news)
        self.expect(1, "belongs to another item now", self.news, "-yes")
        self.assertEqual(tool_state(f"{self.top}/heir"), heir)

    def test_folder_whose_contents_a_migration_has_taken_over(self) -> None:
        self.small_folder()
        add(f"{self.top}/heir", "Folder")
        with script() as app:
            top = app.unrestrictedTraverse(self.top)
            for name in "_tree", "_count", "_mt_index", "__annotations__":
                setattr(top.heir, name, getattr(top.news, name))
            top.manage_delObjects(["news"])
            top.heir.page.indexObject()
        self.refused(f"{self.news}/page would have the UID of {self.top}/heir/page", self.news)


class Languages(Case):
    """The assets folders of all languages share one BTree. This site has its catalog in a mounted database."""

    french_assets: str

    @classmethod
    def setUpClass(cls) -> None:
        from OFS.Application import Application
        from plone.app.multilingual.browser.setup import SetupMultilingualSite
        from Products.CMFCore.interfaces import ICatalogTool
        from Products.CMFPlone.factory import addPloneSite
        from Products.ZODBMountPoint.MountedObject import MountedObject

        with script("Languages") as app:
            addPloneSite(app, "Languages", extension_ids=["plone.app.contenttypes:default", "plone.restapi:default"])
        with script("Languages") as app:
            site, mount = app.Languages, MountedObject("/Languages/portal_catalog")
            mounted = mount._getMountedConnection(app._p_jar)
            root = mounted.root().setdefault("Application", Application())
            root.manage_addFolder("Languages")
            with app._p_jar.exportFile(site.portal_catalog._p_oid) as exported:
                exported.seek(0)
                root.Languages._setObject("portal_catalog", mounted.importFile(exported), suppress_events=True)
            site._delOb("portal_catalog")
            site._setOb("portal_catalog", mount)
            site.getSiteManager().registerUtility(site.portal_catalog.aq_base, ICatalogTool)
        with script("Languages") as app:
            app.Languages.portal_registry["plone.available_languages"] = ["en", "fr"]
            app.Languages.portal_setup.runAllImportStepsFromProfile("profile-plone.app.multilingual:default")
            SetupMultilingualSite().setupSite(app.Languages)
            (name,) = app.Languages.fr.objectIds()  # it is translated
            cls.french_assets = f"/Languages/fr/{name}"

    def setUp(self) -> None:
        self.en, self.fr, self.name = "/Languages/en", "/Languages/fr", self.id().rpartition(".test_")[2]
        self.image = f"assets/{self.name}"
        self.uid = add_image(f"{self.en}/{self.image}")["UID"]

    def assert_assets(self, *expected: str) -> None:
        """Check that both languages list, serve and find exactly these of the test's assets."""
        for top in f"{self.en}/assets", self.french_assets:
            with script("Languages") as app:
                listed = [name for name in app.unrestrictedTraverse(top).objectIds() if name.startswith(self.name)]
            found = [item["id"] for item in rest("GET", f"{top}/@search?path.depth=1&metadata_fields=id")["items"]]
            self.assertCountEqual(listed, [self.name + suffix for suffix in expected])
            self.assertCountEqual([name for name in found if name.startswith(self.name)], listed)
            for name in listed:
                request("GET", f"{top}/{name}/@@download", accept="*/*")

    # The images are live at another path, but were not moved out: removing them would affect all languages.
    def test_language_is_as_it_was(self) -> None:
        folder = add(f"{self.en}/assets/folder", "Folder")
        add_image(f"{self.en}/assets/folder/inner", relatedItems=[self.uid])
        add(f"{self.en}/{self.name}", text=link(folder), relatedItems=[self.uid])
        add(f"{self.fr}/{self.name}", relatedItems=[self.uid.replace("-en", "-fr")])

        def summary() -> dict[str, Any]:
            entries = tool_state("/Languages").items()
            return {f"{path} {key}": entry.get(key) for path, entry in entries for key in ("intid", "from_id", "to_id")}

        before = summary()
        for path in self.fr, self.french_assets, self.en:
            rest("DELETE", path)
            self.expect(0, f"items returned to {path}\n$", path, "-yes")
            self.assert_assets("")
            self.assertEqual(set(summary().items()) ^ set(before.items()), set(), path)

    def test_guard_alone_saves_the_assets(self) -> None:
        rest("DELETE", self.fr)
        with mock.patch("zeoraid.undelete._restore.Attempt.sharers", return_value=[]):
            self.refused(f"would remove .*{self.en}/assets/", self.fr)
        self.expect(0, "returned", self.fr, "-yes")
        self.assert_assets("")

    def test_guard_reads_the_mounted_catalog(self) -> None:
        add(f"{self.fr}/{self.name}")
        rest("DELETE", f"{self.fr}/{self.name}")
        with self.fault(lambda site: site.catalog.uncatalog_object(self.en)):
            self.refused(f"the entry of {self.en} in /Languages/portal_catalog", f"{self.fr}/{self.name}")

    def test_later_changes_to_the_assets_stay(self) -> None:
        for suffix in "-deleted", "-moved":
            add_image(f"{self.en}/{self.image}{suffix}")
        rest("DELETE", self.fr)
        add_image(f"{self.en}/{self.image}-new")
        rest("PATCH", f"{self.en}/{self.image}", {"title": "Edited"})
        add(f"{self.en}/{self.name}-page", text=link({"UID": self.uid}))  # gives the image a new intid
        rest("DELETE", f"{self.en}/{self.image}-deleted")
        rest("POST", f"{self.en}/@move", {"source": f"{self.en}/{self.image}-moved"})
        page = tool_state(f"{self.en}/{self.name}-page")
        self.expect(1, "-deleted is no longer among.*\n.*-moved is at", self.fr, "-yes")
        self.assert_assets("", "-new")
        self.assertEqual(rest("GET", f"{self.french_assets}/{self.name}")["title"], "Edited")
        self.assertEqual(tool_state(f"{self.en}/{self.name}-page"), page)
        self.expect(0, "1 item returned", f"{self.en}/{self.image}-deleted", "-yes")
        self.assert_assets("", "-new", "-deleted")

    def test_other_name(self) -> None:
        rest("DELETE", self.french_assets)
        self.expect(0, f"returned to {self.fr}/old\n", self.french_assets, "-as", "old", "-yes")
        request("GET", f"{self.en}/{self.image}/@@download", accept="*/*")
        self.assertEqual(rest("GET", f"{self.fr}/old/@search?id={self.name}")["items_total"], 1)
        rest("PATCH", f"{self.fr}/old", {"id": self.french_assets.rpartition("/")[2]})

    def test_all_languages(self) -> None:
        with script("Languages") as app:
            app.Languages.manage_delObjects(["en", "fr"])
        self.expect(0, "(?s)returned.*returned", "-tid", last_tid(), "-yes")
        self.assert_assets("")
        for change in add_image, lambda path: rest("PATCH", path, {"title": "Edited"}):
            rest("DELETE", self.fr)
            change(f"{self.en}/{self.image}-new")
            rest("DELETE", self.en)
            self.refused("then deleted again\n.*later deletion first", self.fr)
            self.expect(0, "(?s)returned.*returned", self.en, self.fr, "-yes")
            self.assert_assets("", "-new")


class WholeSite(Case):
    def test_site_is_as_it_was(self) -> None:
        self.full_folder()
        before = state(self.top)
        with script() as app, current_site(None):
            app.manage_delObjects(["Plone"])
        self.refused("only to its own path", "/Plone", "-as", "other")
        self.expect(0, "returned to /Plone\n$", "/Plone", "-yes")
        self.assert_state(before)


class AfterAPack(Case):
    def test_folder_returns_from_the_archive(self) -> None:
        self.full_folder()
        before = state(self.top)
        with script() as app:
            photo = app.unrestrictedTraverse(f"{self.news}/photo")._p_oid
        rest("DELETE", self.news)
        deleted, archive, key = last_tid(), str(DIR / "archive"), ["-key-file", str(DIR / "key")]
        os.mkdir(archive)
        for arguments in ["backup", "init", archive], ["copy", str(DIR / "zeo.sock"), archive]:
            subprocess.run(["zeoraid", *arguments, *key], check=True, capture_output=True)
        add("/Plone/work-after-the-backup")
        pack()
        self.refused("found no deletion.*\n.*-source", self.news)
        self.expect(0, "a pack has removed the earlier history")
        self.refused("is not a backup|found no deletion", self.news, "-source", str(DIR / "Mounted.fs"))
        self.refused("no key was given", self.news, "-source", archive)
        self.refused(f"lacks the blob of {self.news}/photo", self.news, "-source", str(DIR / "Data.fs.old"))
        self.expect(1, "replaced by an empty file", self.news, "-source", str(DIR / "Data.fs.old"), "-allow-missing-blobs")
        self.assertEqual([entry["tid"] for entry in self.listed("-source", archive, *key)], [deleted])
        # Python's FileStorage can give the oid of a removed object to a new one.
        storage, txn = Zope2.DB.storage, TransactionMetaData()
        storage.tpc_begin(txn)
        storage.store(photo, bytes(8), ObjectWriter().serialize(PersistentMapping()), "", txn)
        storage.tpc_vote(txn)
        storage.tpc_finish(txn)
        self.refused("may belong to another object", self.news, "-source", archive, *key)
        pack()
        self.expect(0, "5 items returned", self.news, "-source", archive, *key, "-yes")
        pack()
        self.assert_state(before)
        rest("GET", "/Plone/work-after-the-backup")

    def test_catalog_returns(self) -> None:
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_addProduct["ZCatalog"].manage_addZCatalog("news", "News")
        with script() as app:
            app.unrestrictedTraverse(self.top).manage_delObjects(["news"])
        pack()
        self.expect(0, "1 item returned", self.news, "-source", str(DIR / "Data.fs.old"), "-yes")


if __name__ == "__main__":
    unittest.main(verbosity=2)
