"""The control script that the recipe makes, such as bin/zeoserver."""

import os
import sys


def main(args):
    """args begin with -C and zeo.conf; zeoraid.conf, which the server reads, lies beside that."""
    if "SUPERVISOR_ENABLED" not in os.environ:
        from ZEO import zeoctl

        # As it is set in zeo.conf, zdaemon would not start a server again that has ended with status 2: which has crashed, or
        # whose disk comes late. A mistake in the configuration is 3.
        zeoctl.main([*args[:2], "--exit-codes=0,3", *args[2:]])
        return
    # Under supervisord the script is the server, whatever it is asked for: it wants no child.
    runzeo = os.path.join(os.environ["ZEORAID_PART"], "bin", "runzeo")
    sys.stdout.flush()
    os.execv(runzeo, [runzeo])
