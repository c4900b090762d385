"""A buildout recipe that takes the place of plone.recipe.zeoserver.

It has the same options and makes the same scripts, but zeoraid is the server. Options of its own:

second-copy
    A folder, on another disk, for the second copy of the database. Without it the server has
    one copy, as before.
state-dir
    The folder for the record of which copy is whole; by default it is in the buildout's var. It
    should be on a disk that has no copy: where it cannot be written when a copy fails, commits stop.
zeoraid-conf
    A configuration file of your own for the server; then second-copy has no effect. bin/zeoraid asks
    the address that it has in <admin>.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import sys
from collections.abc import Iterator

import zc.buildout
from plone.recipe.zeoserver.recipe import Recipe as ZeoServer

from zeoraid import _backup_parts, program

MAX_INCLUDE_DEPTH = 8

RUNZEO = """\
#!/bin/sh
# Starts the server in the foreground.
export ZEORAID_PROGRAM="{script}"
exec "{program}" serve -C "{conf}" ${{1+"$@"}}
"""

ZEORAID = """\
#!/bin/sh
# Commands go to this site's server unless -admin or -config is given, regardless of the environment.
# With "none", commands require -admin.
ZEORAID_ADMIN="{control}"
ZEORAID_CONFIG="{conf}"
ZEORAID_PROGRAM="{script}"
export ZEORAID_ADMIN ZEORAID_CONFIG ZEORAID_PROGRAM
exec "{program}" ${{1+"$@"}}
"""

# Each site has its own, as there may be several on the machine.
CONTROL = """
<admin>
  address {control}
</admin>
"""

MIRROR = """\
<raidstorage {name}>
  state-dir {state}
{first}
{second}
</raidstorage>"""


def has_record(folder):
    """Whether there is, or may be, a record: zeoraid looks at it in the same way."""
    try:
        os.stat(os.path.join(folder, "membership.json"))
    except FileNotFoundError:
        return False
    except OSError:
        pass
    return True


def control_of(conf):
    """The address of the control in a configuration file, or "none": also if only the server can tell it."""
    try:
        with open(conf) as f:
            section = re.search(r"^\s*<admin>(.*?)^\s*</admin>", f.read(), re.M | re.S | re.I)
    except FileNotFoundError:
        return "none"
    address = re.search(r"^\s*address\s+(\S.*)", section[1], re.M | re.I) if section else None
    if not address:
        return "none"
    address = address[1].strip()
    relative = re.search(r"/|^unix:", address) and not re.match(r"/|unix:/|http://", address)
    return "none" if relative or re.search(r"""["'`$\\{}]""", address) else address


def database_files(conf: str, depth: int = 0) -> Iterator[str]:
    """Yields the path of each <filestorage>, also inside wrappers and in files that are included by an absolute path."""
    yield from re.findall(r"(?ims)^\s*<filestorage[\s>].*?^\s*path\s+([^\n]*\S)", conf)
    for path in re.findall(r"(?m)^\s*%include\s+(?:file://)?(/.*\S)", conf):
        if depth < MAX_INCLUDE_DEPTH:
            with contextlib.suppress(OSError), open(path, errors="replace") as f:  # the server reports that error
                yield from database_files(f.read(), depth + 1)


class Recipe(ZeoServer):
    def __init__(self, buildout, name, options):
        super().__init__(buildout, name, options)
        # Both are options, as buildout makes the part anew when one changes.
        if options.get("zeoraid-conf"):
            options["control"] = control_of(options["zeoraid-conf"])
        elif options.get("second-copy"):
            options["state-dir"] = self.state_dir()
        _backup_parts.configure(buildout, name, options)

    def install(self) -> str:
        _backup_parts.refuse_caches(self.buildout, self.name, self.options)
        return super().install()

    def update(self) -> str:
        _backup_parts.refuse_caches(self.buildout, self.name, self.options)
        return super().update()

    def build_zeo_conf(self):
        """Writes zeo.conf, which the control script reads, and zeoraid.conf for the server."""
        super().build_zeo_conf()
        options = self.options
        own = options.get("zeoraid-conf")
        self.zeoraid_conf = os.path.join(options["location"], "etc", "zeoraid.conf")
        self.control = "none"
        if own:
            self.zeoraid_conf = os.path.abspath(own)
            self.control = options["control"]
            return
        with open(os.path.join(options["location"], "etc", "zeo.conf")) as f:
            conf = f.read()
        if options.get("second-copy"):
            conf = self.mirrored(conf)
        control = os.path.join(os.path.dirname(self.pid_file), self.name + ".control")
        if len(os.fsencode(control)) < 108:  # the system has no longer names for sockets
            self.control = control
            conf += CONTROL.format(control=control)
        with open(self.zeoraid_conf, "w") as f:
            f.write(conf)

    def mirrored(self, conf):
        """Puts the file storage of zeo.conf and a second one into a mirror."""
        found = re.findall(r"^<filestorage (\S+)>\n(.*?)^</filestorage>", conf, re.M | re.S)
        if len(found) != 1:
            raise zc.buildout.UserError(
                f"[{self.name}] second-copy requires exactly one <filestorage> in zeo.conf, found {len(found)}; "
                "write the server's configuration yourself and set zeoraid-conf to its path"
            )
        name, keys = found[0]
        for path in database_files(conf.replace(f"<filestorage {name}>\n{keys}", "", 1)):
            logging.getLogger(self.name).warning(
                "The database %s is not mirrored, because second-copy covers only storage %s. To mirror both, write a "
                "configuration with `zeoraid init -from zeo.conf`, and set zeoraid-conf to its path.",
                path,
                name,
            )
        copy = os.path.join(self.buildout["buildout"]["directory"], self.options["second-copy"])
        if not os.path.isdir(copy):
            raise zc.buildout.UserError(
                f"[{self.name}] second-copy: directory {copy} does not exist; mount the disk or create the directory"
            )
        second = re.sub(r"^(\s*path\s).*", lambda m: m[1] + os.path.join(copy, "Data.fs"), keys, flags=re.M)
        second = re.sub(r"^(\s*blob-dir\s).*", lambda m: m[1] + os.path.join(copy, "blobstorage"), second, flags=re.M)

        def member(name, keys):
            lines = [f"<filestorage {name}>", *keys.rstrip().splitlines(), "</filestorage>"]
            return "\n".join("  " + line for line in lines if line.strip())

        mirror = MIRROR.format(
            name=name,
            state=self.options["state-dir"],
            first=member("first", keys),
            second=member("second", second),
        )
        return re.sub(r"^<filestorage .*?^</filestorage>", lambda _: mirror, conf, flags=re.M | re.S)

    def state_dir(self):
        """Where the record is. One that exists stays in force: without it a copy that is out of sync would pass for whole."""
        root = self.buildout["buildout"]["directory"]
        storage = self.options.get("storage-number", "1")
        var = self.options.get("var", os.path.join(root, "var"))
        database = os.path.dirname(os.path.join(var, self.options.get("file-storage", "filestorage/Data.fs")))
        # Not in the part's own folder, which goes whenever its options change. It is where zeoraid has it
        # for a configuration there that does not say.
        lasting = os.path.join(root, "var", f"{self.name}-{storage}-state")
        wanted = self.options.get("state-dir")
        if wanted:
            wanted = os.path.join(root, wanted)
            if has_record(wanted):
                return wanted
        # Earlier recipes had it beside the database.
        found = [folder for folder in (lasting, os.path.join(database, "zeoraid-state")) if has_record(folder)]
        if len(found) > 1:
            raise zc.buildout.UserError(
                f"[{self.name}] found two membership records, in {found[0]} and in {found[1]}; set state-dir to "
                "the current one, usually the one with the newer membership.json"
            )
        place = wanted or lasting
        if found and found[0] != place:
            logging.getLogger(self.name).warning(
                "The membership record stays in %s. To move it to %s, wait until all backends are in sync, stop the server, "
                "delete the old directory, and run buildout again.",
                found[0],
                place,
            )
            return found[0]
        return place

    def patch_binaries(self):
        super().patch_binaries()
        self.script(os.path.join(self.options["location"], "bin", "runzeo"), RUNZEO)

    def install_scripts(self):
        named = self.options["recipe"]
        self.options["recipe"] = "zeoraid"  # by which versions before 4 find the package, without extras
        try:
            super().install_scripts()
        finally:
            self.options["recipe"] = named
        folder = self.options["bin-directory"]
        self.script(self.command_script(), ZEORAID)
        control = os.path.join(folder, self.name)
        with open(control) as f:
            text = f.read()
        location = self.options["location"]
        text = text.replace("import plone.recipe.zeoserver.ctl", f"import os\nimport zeoraid.ctl\n\nos.environ['ZEORAID_PART'] = {location!r}")
        text = text.replace("plone.recipe.zeoserver.ctl.main(", "zeoraid.ctl.main(")
        if text.count("zeoraid.ctl") != 2:
            raise zc.buildout.UserError(f"[{self.name}] unsupported version of plone.recipe.zeoserver: cannot patch {control}")
        with open(control, "w") as f:
            f.write(text)

    def command_script(self) -> str:
        """Returns the path of the script for commands, which must not replace the program."""
        path = os.path.join(self.options.get("bin-directory", "bin"), "zeoraid")
        # They are the same file if the buildout's directory is also its virtual environment.
        if os.path.realpath(path) == os.path.realpath(self.binary()):
            return f"{path}-{self.name}"
        return path

    def binary(self) -> str:
        try:
            return program()
        except FileNotFoundError:
            raise zc.buildout.UserError(
                f"[{self.name}] the zeoraid binary is missing, because buildout discards it when it unpacks the wheel; "
                f"run: {sys.executable} -m pip install --force-reinstall zeoraid-*.whl"
            ) from None

    def script(self, path, template):
        binary, script = self.binary(), self.command_script()
        with open(path, "w") as f:
            f.write(template.format(program=binary, script=script, conf=self.zeoraid_conf, control=self.control))
        os.chmod(path, 0o755)
