"""What editors do to the site: its first content, and random operations."""

from __future__ import annotations

import base64
import copy
import io
import json
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import PIL.Image
from fixtures import request
from twin_state import Item, items, parent, within
from twin_world import SITE, World, moment

ROOTS = f"{SITE}/en", f"{SITE}/fr"


@dataclass
class Operation:
    method: str  # of HTTP, or of the object at the path
    path: str
    body: Any = None

    def apply(self, world: World, step: int) -> str | None:
        """Run the operation in one transaction, and return Plone's error if it has rejected it."""
        with world.served(), moment(step):
            if not self.method.isupper():
                try:
                    with world.site(commit=True) as site:
                        getattr(site.unrestrictedTraverse(self.path), self.method)(copy.copy(self.body))  # Zope empties a list of ids
                except Exception as error:  # noqa: BLE001  # such as a lock; a request would get an error status
                    return repr(error)
                return None
            body = dict(self.body or {})
            if "image" in body:
                body["image"] = picture(body["image"])
            response = request(self.method, self.path, body=json.dumps(body).encode(), content_type="application/json", status="*")
            return None if response.status_int < 300 else f"{response.status} {response.text[:300]}"


def picture(width: int) -> dict[str, str]:
    out = io.BytesIO()
    PIL.Image.new("L", (width, 20)).save(out, "PNG")
    return {"data": base64.b64encode(out.getvalue()).decode(), "encoding": "base64", "content-type": "image/png", "filename": "a.png"}


def blocks(linked: Item, teased: Item) -> dict[str, Any]:
    anchor = {"type": "link", "data": {"url": f"../resolveuid/{linked.uid}"}, "children": [{"text": "link"}]}
    return {
        "blocks": {
            "text": {"@type": "slate", "plaintext": "link", "value": [{"type": "p", "children": [anchor]}]},
            "teaser": {"@type": "teaser", "overwrite": False, "href": [{"@id": f"../resolveuid/{teased.uid}"}]},
        },
        "blocks_layout": {"items": ["text", "teaser"]},
    }


def populate(world: World) -> None:
    """Create a small site in which most items refer to others."""
    en, fr = ROOTS
    steps = iter(range(1, 100))

    def do(method: str, path: str, body: Any = None) -> None:
        error = Operation(method, path, body).apply(world, next(steps))
        assert error is None, (method, path, error)

    def add(path: str, kind: str = "Document", **fields: Any) -> Item:
        name = path.rpartition("/")[2]
        do("POST", parent(path), {"@type": kind, "id": name, "title": name.title(), **fields})
        return items(world)[path]

    logo = add(f"{en}/assets/logo", "Image", image=30)
    news = add(f"{en}/news", preview_image_link=logo.uid)
    photo = add(f"{en}/news/photo", "Image", image=40)
    story = add(f"{en}/news/story", preview_image_link=photo.uid, code="one", **blocks(logo, news))
    about = add(f"{en}/about", preview_image_link=photo.uid, relatedItems=[story.uid], sponsor=news.uid, **blocks(news, story))
    add(f"{en}/contact", relatedItems=[about.uid, logo.uid])
    add(f"{fr}/nouvelles", translation_of=news.uid, language="fr", preview_image_link=logo.uid.replace("-en", "-fr"))
    add(f"{fr}/nouvelles/recit", translation_of=story.uid, language="fr", code="one", **blocks(about, story))
    do("POST", f"{story.path}/@comments", {"text": "First"})
    do("POST", f"{story.path}/@aliases", {"items": [{"path": "/en/old-story"}]})
    do("POST", f"{news.path}/@workflow/publish")
    do("setDefaultPage", news.path, "story")


class Editor:
    """Chooses an operation on the items that exist. It never uses a name twice."""

    def __init__(self, numbers: random.Random, present: dict[str, Item], step: int) -> None:
        self.random, self.present, self.step = numbers, present, step

    def pick(self, *kinds: str, where: Callable[[Item], bool] = lambda item: True) -> Item:
        """Return an item of these types. Raise IndexError if there is none."""
        return self.random.choice([item for _, item in sorted(self.present.items()) if item.kind in kinds and where(item)])

    def page(self) -> Item:
        return self.pick("Document")

    def content(self) -> Item:
        return self.pick("Document", "Image", "Folder", where=lambda item: not item.working_copy)

    def any(self) -> Operation:
        """Return a random operation. At least one language's folder must exist."""
        kinds = [self.add_page, self.add_asset, self.add_image, self.retitle, self.retitle, self.link, self.relate]
        kinds += [self.preview, self.independent, self.replace_image, self.move, self.move, self.rename, self.rename]
        kinds += [self.translate, self.default_page, self.alias, self.check_out, self.check_in, self.comment]
        kinds += [self.reorder, self.workflow, self.share, self.delete]
        while True:
            try:
                return self.random.choice(kinds)()
            except IndexError:
                continue

    def new(self, container: Item, kind: str, **fields: Any) -> Operation:
        name = f"{kind.lower()}{self.step}"
        return Operation("POST", container.path, {"@type": kind, "id": name, "title": name.title(), **fields})

    def container(self, *more: str) -> Item:
        return self.pick("Document", "LRF", *more, where=lambda item: not item.working_copy)

    def add_page(self) -> Operation:
        return self.new(self.container(), "Document", preview_image_link=self.pick("Image").uid, **blocks(self.content(), self.page()))

    def add_image(self) -> Operation:
        return self.new(self.container(), "Image", image=self.step)

    def add_asset(self) -> Operation:
        folder = self.pick("LIF", "Folder")
        return self.new(folder, "Folder") if self.random.random() < 0.3 else self.new(folder, "Image", image=self.step)

    def retitle(self) -> Operation:
        return Operation("PATCH", self.pick("Document", "Image").path, {"title": f"Title {self.step}"})

    def link(self) -> Operation:
        return Operation("PATCH", self.page().path, blocks(self.content(), self.content()))

    def relate(self) -> Operation:
        return Operation("PATCH", self.content().path, {"relatedItems": sorted({self.content().uid, self.content().uid})})

    def preview(self) -> Operation:
        return Operation("PATCH", self.page().path, {"preview_image_link": self.pick("Image").uid})

    def independent(self) -> Operation:
        return Operation("PATCH", self.page().path, self.random.choice([{"code": f"code{self.step}"}, {"sponsor": self.content().uid}]))

    def replace_image(self) -> Operation:
        return Operation("PATCH", self.pick("Image").path, {"image": self.step})

    def move(self) -> Operation:
        item = self.content()
        kinds = ("Document", "LRF") if item.kind == "Document" else ("Document", "LIF", "Folder")
        here = self.present[parent(item.path)]
        target = self.pick(*kinds, where=lambda to: not (within(to.path, item.path) or to == here or to.working_copy or to.kind == here.kind == "LIF"))
        return Operation("POST", f"{target.path}/@move", {"source": item.path.removeprefix(SITE)})

    def rename(self) -> Operation:
        return Operation("PATCH", self.content().path, {"id": f"renamed{self.step}"})

    def translate(self) -> Operation:
        page = self.pick("Document", where=lambda item: not item.working_copy)
        root = ROOTS[within(page.path, ROOTS[0])]
        container = self.pick("Document", "LRF", where=lambda item: within(item.path, root) and not item.working_copy)
        return self.new(container, "Document", translation_of=page.uid, language=root[-2:])

    def default_page(self) -> Operation:
        container, _, name = self.pick("Document", where=lambda item: not item.working_copy).path.rpartition("/")
        return Operation("setDefaultPage", container, name)

    def alias(self) -> Operation:
        return Operation("POST", f"{self.content().path}/@aliases", {"items": [{"path": f"/alias{self.step}"}]})

    def check_out(self) -> Operation:
        return Operation("POST", f"{self.page().path}/@workingcopy")

    def check_in(self) -> Operation:
        return Operation("PATCH", f"{self.pick('Document', where=lambda item: item.working_copy).path}/@workingcopy")

    def comment(self) -> Operation:
        return Operation("POST", f"{self.page().path}/@comments", {"text": f"Comment {self.step}"})

    def reorder(self) -> Operation:
        container, _, name = self.page().path.rpartition("/")
        return Operation("PATCH", container, {"ordering": {"obj_id": name, "delta": self.random.choice(["top", "bottom"])}})

    def workflow(self) -> Operation:
        return Operation("POST", f"{self.page().path}/@workflow/{self.random.choice(['publish', 'publish', 'retract'])}")

    def share(self) -> Operation:
        entry = {"id": "reader", "type": "user", "roles": {self.random.choice(["Reader", "Editor"]): True}}
        return Operation("POST", f"{self.container().path}/@sharing", {"entries": [entry], "inherit": self.random.random() < 0.7})

    def delete(self) -> Operation:
        return Operation("DELETE", self.content().path)

    def mistake(self) -> tuple[Operation, list[Item]]:
        """Return a deletion that is to be taken back, and the items that it selects."""
        chance = self.random.random()
        item = self.pick("LRF", "LIF") if chance < 0.12 else self.pick("Document", "Image", "Folder")
        siblings = [other for path, other in sorted(self.present.items()) if parent(path) == parent(item.path) and other != item]
        if chance < 0.8 or not siblings:
            return Operation("DELETE", item.path), [item]
        both = [item, self.random.choice(siblings)]
        return Operation("manage_delObjects", parent(item.path), [one.path.rpartition("/")[2] for one in both]), both
