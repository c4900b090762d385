"""Reads everything that a site shows, in a form that can be compared with another database."""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from Acquisition import aq_base
from fixtures import request
from twin_world import SITE, World
from zope.component import getUtility

State = dict[str, dict[str, Any]]  # the facts about each path, by their names
HOST = "http://localhost:80"
LINKS = "relations to isReferencing"


@dataclass(frozen=True)
class Item:
    path: str
    kind: str
    uid: str  # as links have it: with the language, if the item has several paths
    working_copy: bool

    @property
    def identity(self) -> str:
        return self.uid.partition("-")[0]


def parent(path: str) -> str:
    return path.rpartition("/")[0]


def within(path: str, top: str) -> bool:
    return f"{path}/".startswith(f"{top}/")


def walk(obj: Any) -> Iterator[tuple[str, Any]]:
    """Yield the content from an object downwards, without relying on the catalog."""
    from plone.dexterity.interfaces import IDexterityContainer, IDexterityContent

    yield "/".join(obj.getPhysicalPath()), obj
    for child in obj.objectValues() if IDexterityContainer.providedBy(obj) else ():
        if IDexterityContent.providedBy(child):
            yield from walk(child)


def items(world: World) -> dict[str, Item]:
    from plone.app.iterate.interfaces import IWorkingCopy

    with world.site() as site:
        return {path: Item(path, obj.portal_type, obj.UID(), IWorkingCopy.providedBy(obj)) for path, obj in walk(site)}


def catalog_facts(site: Any, path: str) -> dict[str, Any]:
    catalog = site.portal_catalog
    rid = catalog.getrid(path)
    if rid is None:
        return {}
    indexes = {name: sorted(value) if isinstance(value, list) else value for name, value in catalog.getIndexDataForRID(rid).items()}
    return {
        **{f"index {name}": repr(value) for name, value in indexes.items()},
        **{f"metadata {name}": repr(value) for name, value in catalog.getMetadataForRID(rid).items()},
    }


def relation_facts(site: Any) -> State:
    """Return the relations that the relation catalog finds, under their sources. Intids differ by chance."""
    from zc.relation.interfaces import ICatalog
    from zope.intid.interfaces import IIntIds

    intids, relations = getUtility(IIntIds), getUtility(ICatalog)
    paths: dict[int, str] = {}
    for path, obj in walk(site):
        paths.setdefault(intids.queryId(obj), path)
    found: State = defaultdict(lambda: defaultdict(list))
    for token in relations.findRelationTokens():
        name, source, target = (next(iter(relations.getValueTokens(key, token) or ()), None) for key in ("from_attribute", "from_id", "to_id"))
        # Plone leaves relations of deleted items behind, and broken ones. Neither shows anywhere.
        if None not in (source, target) and source in paths and target in paths:
            found[paths[source]][f"relations to {name}"].append(paths[target] + " (dangling)" * (token not in intids.refs))
    return {path: {name: sorted(targets) for name, targets in facts.items()} for path, facts in found.items()}


def object_facts(site: Any, obj: Any) -> dict[str, Any]:
    from zope.intid.interfaces import IIntIds

    intids, base = getUtility(IIntIds), aq_base(obj)
    intid = intids.queryId(obj)
    history = site.portal_repository.getHistoryMetadata(obj) if hasattr(base, "cmf_uid") else None
    versions = [history.retrieve(n, False)["metadata"]["sys_metadata"] for n in range(history.getLength(False))] if history else []
    comments = getattr(base, "__annotations__", {}).get("plone.app.discussion:conversation", {})
    image = getattr(base, "image", None)
    return {
        "exists": True,
        "intid": intid is not None and aq_base(intids.queryObject(intid)) is base,
        "roles": (obj.getOwnerTuple(), sorted(obj.get_local_roles()), getattr(base, "__ac_local_roles_block__", None)),
        "default page": getattr(base, "default_page", None),
        "versions": [(version["timestamp"], version["comment"]) for version in versions],
        "comments": [(key, comment.text) for key, comment in comments.items()],
        "image": image and hashlib.sha256(image.data).hexdigest(),
    }


def addresses(value: Any) -> Any:
    """Replace each summary of another item with its address. What it shows is compared under its own path."""
    if isinstance(value, list):
        return [addresses(entry) for entry in value]
    if not isinstance(value, dict):
        return value
    if value.get("@type") == "teaser":
        return addresses(value["href"])
    if "@id" in value and "@type" in value:
        return value["@id"].removeprefix(HOST)
    return {name: addresses(entry) for name, entry in value.items() if name != "image_scales"}  # of a link's target


def rest_facts(path: str) -> dict[str, Any]:
    response = request("GET", f"{path}?expand=translations,workflow,breadcrumbs&b_size=1000", status="*")
    if response.status_int != 200:
        return {"rest status": (response.status_int, response.json.get("message"))}
    body = response.json
    facts = {f"rest {name}": addresses(value) for name, value in {**body.pop("@components"), **body}.items()}
    facts.pop("rest items_total", None)  # the length of the items
    if lock := facts.get("rest lock"):  # the time and the token of a lock come from the real clock
        facts["rest lock"] = {name: lock.get(name) for name in ("locked", "creator", "name")}
    return facts


def read(world: World) -> State:
    from plone.app.redirector.interfaces import IRedirectionStorage

    state: State = defaultdict(dict)
    with world.site() as site:
        content = dict(walk(site))
        for path, obj in content.items():
            state[path].update(object_facts(site, obj))
            state[path]["order"] = [other for other in content if parent(other) == path]
        for path in site.portal_catalog._catalog.uids:
            state[path].update(catalog_facts(site, path))
        for path, facts in relation_facts(site).items():
            state[path].update(facts)
        redirects = getUtility(IRedirectionStorage)
        for source in sorted(redirects):
            target, date, manual = redirects.get_full(source)
            # Plone also follows the redirect of a container, so one that repeats it for an item adds nothing.
            if manual or target != f"{redirects.get(parent(source))}/{source.rpartition('/')[2]}":
                state[target].setdefault("redirects", []).append((source, date, manual))
    with world.served():
        for path in content:
            state[path].update(rest_facts(path))
    return dict(state)


def refreshed(world: World, paths: Iterable[str]) -> State:
    """Return the catalog entries and link relations that Plone would compute for the paths now."""
    from plone.app.linkintegrity.handlers import modifiedContent

    state: State = {}
    with world.site() as site:
        for path in paths:
            obj = site.unrestrictedTraverse(path, None)
            if obj is not None and "/".join(obj.getPhysicalPath()) == path:
                site.portal_catalog.catalog_object(obj, path)
                state[path] = catalog_facts(site, path)
                modifiedContent(obj, None)
        relations = relation_facts(site)
    return {path: {**facts, LINKS: relations.get(path, {}).get(LINKS)} for path, facts in state.items()}


def named_paths(line: str) -> set[str]:
    return {path.rstrip(".") for path in re.findall(rf"{SITE}(?:/[\w.+-]+)*", line)}
