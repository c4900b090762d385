"""The control script that the recipe makes, such as bin/zeoserver."""

import os
import sys


def tolerate_lost_disk() -> None:
    """Let zdaemon start the server without the disk of the first backend, which may also have held the log.

    zdaemon loads all of zeo.conf, but only the server can tell whether it needs a directory.
    """
    from ZConfig.datatypes import stock_datatypes
    from zdaemon import zdrun

    class Options(zdrun.ZDRunOptions):
        def load_logconf(self, sectname: str) -> None:
            try:
                super().load_logconf(sectname)
            except OSError as error:
                print(f"warning: cannot open the log: {error}", file=sys.stderr)
                self.config_logger = None

    stock_datatypes["existing-dirpath"] = os.path.expanduser
    zdrun.ZDRunOptions = Options


def main(args):
    """args begin with -C and zeo.conf; zeoraid.conf, which the server reads, lies beside that."""
    if "SUPERVISOR_ENABLED" not in os.environ:
        from ZEO import zeoctl

        tolerate_lost_disk()
        # As it is set in zeo.conf, zdaemon would not start a server again that has ended with status 2: which has crashed, or
        # whose disk comes late. A mistake in the configuration is 3.
        zeoctl.main([*args[:2], "--exit-codes=0,3", *args[2:]])
        return
    # Under supervisord the script is the server, whatever it is asked for: it wants no child.
    runzeo = os.path.join(os.environ["ZEORAID_PART"], "bin", "runzeo")
    sys.stdout.flush()
    os.execv(runzeo, [runzeo])
