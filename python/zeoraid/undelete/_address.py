"""Lists the paths that an address from a browser can denote.

A proxy can put any site at the root of a host, and a view looks like an item. So there are
several readings, among which only the history can decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any
from urllib.parse import unquote

from zope.interface import implementedBy

from ._tree import Path, Tree, attribute, children, is_container, split

SCHEME = re.compile(r"https?://(?:[^/?#]*@)?([^/?#]*)", re.IGNORECASE)
HOST = re.compile(r"((?:localhost|\d+(?:\.\d+){3}|(?:[\w-]+\.)+[a-z]{2,})(?::\d+)?|[\w-]+:\d+)(?=/)", re.IGNORECASE)
# These path segments select how Zope publishes an item.
ROUTING = re.compile(r"VirtualHostRoot|_vh_.*|\+\+(api|skin|theme)\+\+.*")
# The views that Zope, Plone and Volto show without "@@".
VIEW = re.compile(
    r"view|edit|contents|sharing|aliases|historyview|diff|download|at_download|content_status_history|delete_confirmation"
    r"|folder_(contents|listing)|\w+_view|manage(_\w+)?|object_(cut|copy|rename)|RSS|(rss|atom)\.xml|\+\+(add|widget)\+\+.*"
    r"|image_(large|preview|mini|thumb|tile|icon|listing|view_fullscreen)"
)
EXAMINED = 1000  # the items of a container among which sites are looked for


def readings(text: str, trees: Sequence[Tree]) -> list[dict[Path, int]]:
    """Return groups of paths, from the most literal to the shortest.

    The number of a path is the depth of the site that was put before it.
    """
    text = text.strip().strip("<>")
    everywhere = [("",), *sorted({path for tree in trees for top in tree.tops.items() for path in sites(*top)})]
    url = SCHEME.match(text)
    forms = [] if url else [(everywhere, text)]
    if host := url or HOST.match(text):
        forms.append((mapped(host[1].lower(), trees) or everywhere, text[host.end() :]))
    groups: list[dict[Path, int]] = [{}]
    if not url:  # a name can contain "%", "?" and "#"
        groups[0] = {(*base, *split(text)[1:]): len(base) for base in everywhere if split(text)[1:]}
    shortened: dict[int, dict[Path, int]] = {}
    for bases, rest in forms:
        path = re.split("[?#]", rest)[0]
        names = without_routing([unquote(name) for name in split(path)[1:]])
        for end in ends(names):
            group = shortened.setdefault(len(names) - end, {})
            group.update({(*base, *names[:end]): len(base) for base in ([("",)] if "VirtualHostRoot" in path else bases)})
    groups += [shortened[cut] for cut in sorted(shortened)]
    return [group for n, group in enumerate(groups) if group and group not in groups[:n]]


def without_routing(names: list[str]) -> list[str]:
    names = names[3:] if names[:1] == ["VirtualHostBase"] else names
    return [name for name in names if not ROUTING.fullmatch(name)]


def ends(names: list[str]) -> list[int]:
    """Return the positions at which the item's path can end and a view begin."""
    last = next((n for n, name in enumerate(names) if name.startswith("@@")), len(names))
    return [n for n in range(1, last + 1) if n == last or names[n].startswith("@") or VIEW.fullmatch(names[n])]


def sites(path: Path, container: Any) -> Iterator[Path]:
    """Yield the sites, subsites and language folders that can be at the root of a host."""
    is_site = len(path) > 1 and (attribute(container, "_components") is not None or declares(container, "INavigationRoot"))
    if is_site:
        yield path
    if is_site or len(path) <= 2:
        for name, item in islice(children(container), EXAMINED):
            if is_container(item) and len(path) < 4:
                yield from sites((*path, name), item)


def declares(item: Any, interface: str) -> bool:
    """Report whether an item or its class declares an interface. Unlike providedBy, this needs no current site."""
    declaration = attribute(item, "__provides__", implementedBy(type(item)))
    return any(found.__name__ == interface for found in getattr(declaration, "__iro__", ()))


def mapped(host: str, trees: Sequence[Tree]) -> list[Path]:
    """Return the path to which the mappings of Zope's virtual_hosting lead a host, if they do."""
    name, _, port = host.partition(":")
    parts = name.split(".")
    for monster in (monster for tree in trees for monster in tree.chain(("", "virtual_hosting"))[-1:]):
        fixed, wildcards = (attribute(monster, key) or {} for key in ("fixed_map", "sub_map"))
        for ports in [fixed.get(name), *(wildcards.get(".".join(parts[n:])) for n in range(len(parts)))]:
            if stack := ports and (ports.get(port) or ports.get(None)):
                return [split("/".join(without_routing(stack[::-1])))]
    return []
