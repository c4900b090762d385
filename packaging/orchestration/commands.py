"""Runs the commands of zeoraid in a container that has the image's configuration and a read-only root."""

import functools
import re

from engine import CONFIG, Container, Site, require, retry

# These run servers, are aliases, or have checks of their own.
ELSEWHERE = {"serve", "proxy", "restore", "init", "bench", "certificate", "switchover"}

# These read the configuration or the token, which a cluster generates differently.
COMMON = f"status -config {CONFIG}", "backup status", f"check -config {CONFIG}", "reload", "verify -blobs", "pack -days 7", f"backup verify -full -config {CONFIG} main"


def check_cluster_commands(site: Site, standby: Container, name: str) -> None:
    site.commit()
    site.await_backup(standby)
    for line in *COMMON, f"certificate -config {CONFIG} /app/var/client", f"switchover {name}":
        retry(functools.partial(standby.execute, "zeoraid", *line.split()))  # a loaded machine can cause a failover


def check_server_commands(site: Site, server: Container) -> None:
    used = set()

    def zeoraid(line: str, *statuses: int) -> str:
        used.add(line.split()[0])
        return server.execute("zeoraid", *line.split(), statuses=statuses or (0,))

    site.commit()
    tid, oid = site.tid, site.oid
    site.commit()
    site.await_backup(server)
    retry(lambda: zeoraid("status") + zeoraid("backup status"))
    for line in (
        *COMMON, "version", "man", "completion bash", "details", "clients", "conflicts", "usage", "log 127.0.0.1:8100", "show 127.0.0.1:8100",
        "fs check -live -blob-dir /data/blobstorage /data/filestorage/Data.fs", "copy 127.0.0.1:8100 /app/var/copy.fs -blob-dir /app/var/blobs",
        f"export 127.0.0.1:8100 -oid {oid} -before {site.tid} -o /app/var/object.zexp", "demote copy", "promote copy", "disable copy", "recover -wait copy",
    ):
        zeoraid(line)
    refusal = zeoraid(f"add backend /app/var/third -config {CONFIG}", 2)
    require("cannot edit" in refusal, f"add does not refuse the image's configuration: {refusal}")
    require("no client" in zeoraid("disconnect 999999", 3), "disconnect does not reach the server")
    require("not a missing referrer" in zeoraid("forget files -yes", 3), "forget does not reach the server")
    require("reachable" in zeoraid(f"undelete 127.0.0.1:8100 -oid {oid} -before {site.tid}", 2, 3), "undelete does not reach the server")
    zeoraid(f"rewind -to {tid} -yes")
    site.require_last_commit_discarded()
    site.committed.pop()
    untested = set(re.findall(r"^  (\w+) ", zeoraid("help"), re.MULTILINE)) - used - ELSEWHERE
    require(not untested, f"add these commands to the check: {untested}")
