"""Runs groups of Plone processes that edit pages, create pages and upload images through the REST API.

  plone_writes.py make INSTANCE         creates the site of plone_pages.py, with larger text indexes
  plone_writes.py convert INSTANCE DSN  copies its database to RelStorage on PostgreSQL
  plone_writes.py measure INSTANCE      answers each line of JSON on standard input with one line

A request has the fields of Group, and "seconds". The first request for a group starts its processes.
Each request lets them work for that time, and the reply is a list with the counts of each process.
Between its turns a group is suspended, even in Zope's sleep before a retry, so that groups can alternate.
"""

from __future__ import annotations

import base64
import collections
import dataclasses
import gc
import io
import itertools
import json
import logging
import multiprocessing
import os
import random
import re
import sys
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any

import plone_pages
import ZODB
import Zope2
from PIL import Image
from ZODB.DemoStorage import DemoStorage
from ZODB.POSException import ConflictError
from ZPublisher.HTTPRequest import HTTPRequest
from ZPublisher.WSGIPublisher import publish_module

PROCESSES = 4
INDEXED_PAGES, PAGE_WORDS = 5000, 150
EARLY_REQUESTS = 25  # of each process; they find the caches almost empty
REPLY_SECONDS = 600
VOCABULARY = [f"w{rank}" for rank in range(30000)]
# Zipf's law, without the 30 most frequent words, which an index ignores.
FREQUENCIES = list(itertools.accumulate(1 / (rank + 30) for rank in range(len(VOCABULARY))))


def words(chance: random.Random, count: int) -> list[str]:
    return chance.choices(VOCABULARY, cum_weights=FREQUENCIES, k=count)


def enlarge_text_indexes(site: Any) -> None:
    """Indexes pages that do not exist, which is much faster than creating them. Searches then fail."""
    indexes, chance = site.portal_catalog._catalog.indexes, random.Random(1)
    lexicon = site.portal_catalog.plone_lexicon.aq_base
    pipeline, lexicon._pipeline = lexicon._pipeline, ()  # the texts are already split
    for _ in range(INDEXED_PAGES):
        page, title = chance.randrange(-(2**31), 2**31), words(chance, 4)
        indexes["Title"].index.index_doc(page, title)
        indexes["SearchableText"].index.index_doc(page, title + words(chance, PAGE_WORDS))
    lexicon._pipeline = pipeline


def call(method: str, path: str, body: dict[str, Any] | None = None) -> bytes:
    """Publishes a request. It raises ConflictError if Zope's last retry fails."""
    data = json.dumps(body).encode() if body else b""
    environ = plone_pages.environment(path) | {
        "REQUEST_METHOD": method,
        "HTTP_ACCEPT": "application/json",
        "CONTENT_TYPE": "application/json",
        "CONTENT_LENGTH": str(len(data)),
        "wsgi.input": io.BytesIO(data),
    }
    statuses: list[str] = []
    reply = b"".join(publish_module(environ, lambda status, headers, error=None: statuses.append(status)))
    # The reply names the class. RelStorage's subclasses of ConflictError have other names.
    is_conflict = b"ConflictError" in reply or b"UnableToLockRows" in reply
    if is_conflict and statuses[0].startswith(("409", "5")):
        raise ConflictError
    if not statuses[0].startswith("2"):
        raise AssertionError(f"{method} {path}: {statuses[0]}: {reply[:2000]!r}")
    return reply


class Author:
    """Writes in a folder of its own, so that no two processes change the same content."""

    def __init__(self, number: int) -> None:
        self.chance, self.folder = random.Random(number), f"/Plone/f{number}"
        pages = [f"{self.folder}/page-{position}" for position in range(10, 18)]
        self.texts = {page: re.findall(r"w\d+", json.loads(call("GET", page))["text"]["data"]) for page in pages}

    def write(self, method: str, path: str, fields: dict[str, Any]) -> None:
        call(method, path, {"title": " ".join(words(self.chance, 4)), **fields})

    def edit(self) -> None:
        """Replaces the title and ten words."""
        page, start = self.chance.choice(list(self.texts)), self.chance.randrange(PAGE_WORDS - 10)
        self.texts[page][start : start + 10] = words(self.chance, 10)
        self.write("PATCH", page, {"text": rich_text(self.texts[page])})

    def create(self) -> None:
        text, subjects = rich_text(words(self.chance, PAGE_WORDS)), self.chance.sample(VOCABULARY[:40], 2)
        self.write("POST", self.folder, {"@type": "Document", "text": text, "subjects": subjects})

    def upload(self) -> None:
        jpeg, noise = io.BytesIO(), Image.frombytes("RGB", (400, 300), self.chance.randbytes(400 * 300 * 3))
        noise.resize((1600, 1200), Image.Resampling.NEAREST).save(jpeg, "JPEG")
        image = {
            "data": base64.b64encode(jpeg.getvalue()).decode(),
            "encoding": "base64",
            "filename": f"{self.chance.getrandbits(40)}.jpg",
            "content-type": "image/jpeg",
        }
        self.write("POST", self.folder, {"@type": "Image", "image": image})


def rich_text(text: list[str]) -> dict[str, str]:
    return {"data": f"<p>{' '.join(text)}</p>", "content-type": "text/html", "encoding": "utf-8"}


@dataclasses.dataclass(frozen=True)
class Group:
    client: str  # as in plone_pages.open_storage
    address: str
    blobs: str  # a directory for the blob caches
    mix: str  # names of Author's methods, each as often as its share of the requests


class Worker:
    """One process of a group."""

    def __init__(self, group: Group, number: int, parent: Connection) -> None:
        self.parent = parent
        self.counts: dict[str, float] = collections.defaultdict(float)
        self.began = self.deadline = 0.0
        self.storage = plone_pages.open_storage(group.client, group.address, os.path.join(group.blobs, str(number)))
        db = use_storage(self.storage)
        with db.transaction() as connection:  # the only one in the pool
            self.count_calls(connection._normal_storage, "tpc_vote", "votes")
        if group.client != "relstorage":
            self.count_calls(self.storage._server, "load_before", "trips")
        self.author = Author(number)
        self.mix = group.mix.split()

    def count_calls(self, owner: Any, method: str, counter: str) -> None:
        original = getattr(owner, method)

        def counted(*args: Any) -> Any:
            self.counts[counter] += 1
            try:
                return original(*args)
            except ConflictError:
                self.counts["failed_" + counter] += 1
                raise

        setattr(owner, method, counted)

    def side_loads(self) -> int:
        return int(self.storage.read_ahead_stats()["requests"]) if hasattr(self.storage, "read_ahead_stats") else 0

    def await_turn(self) -> None:
        """Reports the counts since the start, and waits for the next turn."""
        self.counts["seconds"] += time.monotonic() - self.began
        self.parent.send(dict(self.counts, trips=self.trips()))
        seconds = self.parent.recv()
        self.began = time.monotonic()
        self.deadline = self.began + seconds

    def trips(self) -> float:
        return self.counts["trips"] + self.side_loads()

    def delay_retry(self, request: Any) -> None:
        """Sleeps as long as Zope does, but only during the group's turns."""
        left = random.uniform(0, 2**request.retry_count)
        while left > (available := max(self.deadline - time.monotonic(), 0)):
            time.sleep(available)
            left -= available
            self.await_turn()
        time.sleep(left)

    def run(self) -> None:
        for kind in sorted(set(self.mix)):  # no other process writes yet
            getattr(self.author, kind)()
        HTTPRequest.delay_retry = lambda request: self.delay_retry(request)
        self.counts.clear()
        self.counts["trips"], self.began = -self.side_loads(), time.monotonic()
        while True:
            self.author.chance.shuffle(self.mix)
            for kind in self.mix:
                while time.monotonic() >= self.deadline:
                    self.await_turn()
                try:
                    getattr(self.author, kind)()
                except ConflictError:
                    self.counts["failed_requests"] += 1
                self.counts["requests"] += 1
                if self.counts["requests"] <= EARLY_REQUESTS:
                    self.counts.update(early_trips=self.trips(), early_votes=self.counts["votes"])


def use_storage(storage: Any) -> Any:
    db = ZODB.DB(storage, class_factory=Zope2.DB.classFactory, cache_size=50000, pool_size=1)
    Zope2.bobo_application._db = db
    return db


def work(group: Group, number: int, parent: Connection) -> None:
    random.seed()  # the sleeps and Plone's ids must differ between processes
    Worker(group, number, parent).run()


def receive(worker: Connection) -> Any:
    if not worker.poll(REPLY_SECONDS):
        raise TimeoutError("no reply from a worker")
    return worker.recv()


def start(group: Group) -> list[Connection]:
    """Forks the processes one after another, so that their first requests do not conflict."""
    workers = []
    for number in range(PROCESSES):
        ours, theirs = multiprocessing.Pipe()
        multiprocessing.get_context("fork").Process(target=work, args=(group, number, theirs), daemon=True).start()
        theirs.close()
        receive(ours)
        workers.append(ours)
    return workers


def measure(instance: str) -> None:
    plone_pages.start_zope(instance)
    logging.disable(logging.ERROR)  # Zope logs each conflict
    use_storage(DemoStorage(base=Zope2.DB.storage))
    author = Author(PROCESSES)
    for write in author.edit, author.create, author.upload:  # the workers inherit the imported modules
        write()
    gc.collect()
    gc.freeze()
    groups: dict[Group, list[Connection]] = {}
    for line in sys.stdin:
        request = json.loads(line)
        seconds = request.pop("seconds")
        group = Group(**request)
        if group not in groups:
            groups[group] = start(group)
        for worker in groups[group]:
            worker.send(seconds)
        print(json.dumps([receive(worker) for worker in groups[group]]), flush=True)


def make(instance: str) -> None:
    plone_pages.make(instance, enlarge_text_indexes)


if __name__ == "__main__":
    commands: dict[str, Callable[..., None]] = {"make": make, "convert": plone_pages.convert, "measure": measure}
    commands[sys.argv[1]](*sys.argv[2:])
