"""Uses the wheel's package as an application does. The arguments are a mode and the server's HOST:PORT.

api    prints the API, with one promise per line
loads  loads objects with read-ahead, prints a line, and stays connected until its input ends
"""

import contextlib
import importlib
import inspect
import io
import os
import re
import sys
import tempfile
import types
from pathlib import Path

import ZEO.ClientStorage
import zeoraid.client
import zeoraid.client.uri
import zeoraid.undelete
import ZODB.config
from zeoraid.client import ClientStorage
from ZODB.utils import p64, u64

URI_PARAMETERS = (
    "storage=1", "name=x", "cache_size=2MB", "client=x", "var=x", "blob_dir=x", "blob_cache_size=2MB",
    "blob_cache_size_check=5", "shared_blob_dir=1", "client_label=x", "read_only=1", "read_only_fallback=1",
    "drop_cache_rather_verify=1", "min_disconnect_poll=1", "max_disconnect_poll=2", "wait=0", "wait_timeout=5",
    "server_sync=1", "server_timeout=5",
)

ZEO_CONF = """\
<filestorage 1>
  path {0}/var/filestorage/Data.fs
  blob-dir {0}/var/blobstorage
</filestorage>
"""


def signature(name, function):
    """Prints a line for each parameter, so that only a new optional parameter keeps all lines."""
    parameters = inspect.signature(function).parameters.values()
    required = [p.name for p in parameters if p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    print(f"{name} requires ({', '.join(required)})")
    for position, p in enumerate(parameters):
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            print(f"{name} takes {p.kind.description} arguments")
        elif p.default is not p.empty:
            where = "" if p.kind is p.KEYWORD_ONLY else f" at position {position}"
            print(f"{name} takes {p.name}={p.default!r}{where}")


def list_names():
    for name in zeoraid.client.__all__:
        print(f"zeoraid.client exports {name}")
    print("ClientStorage is a subclass of ZEO's:", issubclass(ClientStorage, ZEO.ClientStorage.ClientStorage))
    # Entry points, and the scripts that the recipe has generated, refer to the functions by name.
    for name in (
        "zeoraid:program",
        "zeoraid.ctl:main",
        "zeoraid.recipe:Recipe",
        "zeoraid.client.uri:resolve",
        "zeoraid.client:ClientStorage",
        "zeoraid.undelete:main",
        "zeoraid.undelete:undelete",
        "zeoraid.undelete:Refused",
    ):
        module, attribute = name.split(":")
        signature(name, getattr(importlib.import_module(module), attribute))
    for method in "read_ahead_stats", "loadBefore", "restore", "close":
        signature(f"ClientStorage.{method}", getattr(ClientStorage, method))


def list_undelete() -> None:
    for name in zeoraid.undelete.__all__:
        print(f"zeoraid.undelete exports {name}")
    with contextlib.redirect_stdout(io.StringIO()) as usage, contextlib.suppress(SystemExit):
        zeoraid.undelete.main(["-h"])
    for flag in re.findall(r"\[(-[^]]+)\]", usage.getvalue()) + re.findall(r"--[\w-]+", usage.getvalue()):
        print("zeoraid-undelete", *flag.split())


def outcome(open_storage):
    try:
        storage = open_storage()
    except ValueError:
        return "ValueError"
    storage.close()
    return "zeoraid's client" if isinstance(storage, ClientStorage) else "ZEO's client"


def list_client(host, port):
    storage = ClientStorage((host, port))
    for key, value in storage.read_ahead_stats().items():
        print(f"read_ahead_stats() has {key}: {type(value).__name__}")
    storage.close()
    for value in 1, 2.5, "5", 3600:
        print(f"server_timeout={value!r}:", outcome(lambda v=value: ClientStorage((host, port), server_timeout=v)))
    for value in "5", "invalid":  # the error shows that the variable is read
        os.environ["ZEORAID_SERVER_TIMEOUT"] = value
        print(f"ZEORAID_SERVER_TIMEOUT={value}:", outcome(lambda: ClientStorage((host, port))))
    print("server_timeout overrides the variable:", outcome(lambda: ClientStorage((host, port), server_timeout=5)))
    del os.environ["ZEORAID_SERVER_TIMEOUT"]

    uri = f"zeoraid://{host}:{port}"
    for query in "", "?server_timeout=5", "?server_timeout=invalid":
        print(f"zeoraid://HOST:PORT{query}:", outcome(zeoraid.client.uri.resolve(uri + query)[0]))
    for rest in f",{host}:{port}", f",{host}":
        label = rest.replace(host, "HOST").replace(f":{port}", ":PORT")
        print(f"zeoraid://HOST:PORT{label}:", outcome(lambda r=rest: zeoraid.client.uri.resolve(uri + r)[0]()))
    for parameter in (*URI_PARAMETERS, "connection_cache_size=5"):
        remaining = zeoraid.client.uri.resolve(f"{uri}?{parameter}")[1]
        print(f"zeoraid://HOST:PORT?{parameter} is for the", "database" if remaining else "storage")

    # The import affects the whole process, so it comes last.
    for first_line in "", "%import zeoraid.activate":
        for section in "zeoclient", "clientstorage":
            text = f"%import ZEO\n{first_line}\n<{section}>\nserver {host}:{port}\n</{section}>"
            print(f"ZConfig <{section}> after {first_line!r}:", outcome(lambda t=text: ZODB.config.storageFromString(t)))
    print("ZEO.client() after that import:", outcome(lambda: ZEO.client((host, port))))


class BaseRecipe:
    """Stands in for plone.recipe.zeoserver, which the tests of the packages run."""

    def __init__(self, buildout, name, options):
        self.buildout, self.name, self.options = buildout, name, options
        self.pid_file = "var/zeoserver.pid"

    def build_zeo_conf(self):
        etc = Path(self.options["location"], "etc")
        etc.mkdir(parents=True)
        (etc / "zeo.conf").write_text(ZEO_CONF.format(self.buildout["buildout"]["directory"]))

    def patch_binaries(self):
        Path(self.options["location"], "bin").mkdir()


def stub_buildout():
    for name in "zc.buildout", "plone", "plone.recipe", "plone.recipe.zeoserver", "plone.recipe.zeoserver.recipe":
        sys.modules[name] = types.ModuleType(name)
    sys.modules["plone.recipe.zeoserver.recipe"].Recipe = BaseRecipe


def list_recipe():
    """Prints the settings and the command line of the server that each option produces."""
    recipe = importlib.import_module("zeoraid.recipe")
    recipe.program = lambda: "zeoraid"
    for options in {}, {"second-copy": "disk2"}, {"second-copy": "disk2", "state-dir": "state"}, {"zeoraid-conf": "DIR/own.conf"}:
        with tempfile.TemporaryDirectory() as root:
            Path(root, "disk2").mkdir()
            part = Path(root, "parts", "zeoserver")
            given = {key: value.replace("DIR", root) for key, value in options.items()}
            instance = recipe.Recipe({"buildout": {"directory": root}}, "zeoserver", dict(given, location=str(part)))
            instance.build_zeo_conf()
            instance.patch_binaries()
            lines = [line for line in (part / "bin/runzeo").read_text().splitlines() if line.startswith("exec")]
            if "zeoraid-conf" not in options:
                lines += settings((part / "etc/zeoraid.conf").read_text())
            for line in lines:
                print(f"recipe with {options}: {line.replace(root, 'DIR')}")


def settings(conf):
    sections = []
    for line in filter(None, map(str.strip, conf.splitlines())):
        if line.startswith("</"):
            sections.pop()
        elif line.startswith("<"):
            sections.append(line)
        else:
            yield " ".join([*sections, line])


def load_objects(host, port):
    storage = ClientStorage((host, port), server_timeout=5)
    last = storage.lastTransaction()
    after = p64(u64(last) + 1)
    root, first, end = storage.loadBefore(p64(0), after)
    assert b"root" in root and first < last and end is None
    assert storage.loadBefore(p64(1), after)[1:] == (first, None)  # it was read ahead
    assert first < storage.loadBefore(p64(2), p64(u64(first) + 1))[2] < last
    stats = storage.read_ahead_stats()
    assert [stats[key] for key in ("requests", "received", "used", "failures")] == [2, 1, 1, 0], stats
    print("loaded", flush=True)
    sys.stdin.read()
    storage.close()


def main():
    mode, address = sys.argv[1:]
    host, port = address.split(":")
    if mode == "loads":
        load_objects(host, int(port))
        return
    stub_buildout()
    list_names()
    list_undelete()
    list_recipe()
    list_client(host, int(port))


main()
