"""The server zeoraid, for sites that are installed with Python's tools."""

import os
import shutil
import sys
import sysconfig


def program() -> str:
    """The path of the program, which came with this package."""
    folder = os.path.dirname(os.path.abspath(__file__))
    for place in (
        sysconfig.get_path("scripts"),  # pip
        os.path.join(os.path.dirname(folder), "EGG-INFO", "scripts"),  # an egg of buildout
        os.path.join(os.path.dirname(folder), "bin"),  # pip install --target
        sysconfig.get_path("scripts", os.name + "_user"),  # pip install --user
        os.path.dirname(sys.executable),
    ):
        path = os.path.join(place, "zeoraid")
        if os.access(path, os.X_OK):
            return path
    path = shutil.which("zeoraid")
    if path is None:
        raise FileNotFoundError("the zeoraid binary is missing; run: pip install --force-reinstall zeoraid-*.whl")
    return path
