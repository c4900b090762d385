"""Runs packaging/helm under Kubernetes' controllers. The scenarios are independent of each other."""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import operations
from control_plane import CORE, NAMESPACE
from engine import (
    CONFIG,
    OUTSIDE,
    PROJECT,
    RESTORE,
    USER,
    Engine,
    require,
    retry,
    run,
    section,
    suggested,
)
from kubelet import fetch
from release import CHART, HOSTS, Release, follow


def install_with_options(release: Release) -> None:
    release.remove()
    run("kubectl", "create", "priorityclass", "database", "--value=1000")
    run("kubectl", "create", "serviceaccount", "backup")
    for name in "backup", "old":
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        release.api.create(f"{CORE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
    backup = retry(lambda: release.kubelet.claimed("backup"))
    run("podman", "run", "--rm", "--network=none", f"--volume={backup}:/backup", "zeoraid", "zeoraid", "backup", "init", "/backup")
    monitored = {"enabled": True, "labels": {"release": "prometheus"}}
    release.install(release.values({
        "priorityClassName": "database", "serviceAccountName": "backup", "podMonitor": monitored, "prometheusRule": monitored,
        "mirrorConfig": "pack-schedule sun 03:00 UTC\npack-retention 7d\n<backup main>\nurl /backup\n</backup>",
        "volumes": [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in ("backup", "old")],
        "volumeMounts": [{"name": "backup", "mountPath": "/backup"}, {"name": "old", "mountPath": "/old", "readOnly": True}],
        "networkPolicy": {"admins": [{"podSelector": {"matchLabels": {"app": "prometheus"}}}]},
    }))
    release.await_ready()
    spec = release.pods()[HOSTS[0]]["spec"]
    require((spec["priority"], spec["serviceAccountName"], spec["securityContext"]["runAsUser"]) == (1000, "backup", USER), f"the pod lacks a setting: {spec}")


def check_monitoring(release: Release) -> None:
    section("the PodMonitor finds the metrics, and Prometheus accepts the rules")
    pod, work = release.pods()[HOSTS[0]], release.engine.work
    monitor, rules = (release.api.named(f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/{kind}?labelSelector=release=prometheus")["db-zeoraid"]
                      for kind in ("podmonitors", "prometheusrules"))
    for selector in monitor["spec"]["selector"], pod["spec"]["topologySpreadConstraints"][0]["labelSelector"]:
        require(selector["matchLabels"].items() <= pod["metadata"]["labels"].items(), f"{selector} misses the pods")
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    require("zeoraid_leading" in (fetch(pod["status"]["podIP"], pod["spec"]["containers"][0], endpoint, 60) or ""), "the endpoint has no metrics")
    (work / "alerts.yml").write_text(json.dumps(rules["spec"]))
    run("promtool", "test", "rules", shutil.copy(PROJECT / "monitoring/alerts_test.yml", work))
    refusal = run("helm", "template", CHART, "--set=image=zeoraid,existingSecret=db,podMonitor.enabled=true", statuses=[1])
    require("networkPolicy.admins" in refusal, refusal)


def check_import(release: Release) -> None:
    section("a site is imported from its files, and then twice from its runzeo")
    old, service = release.kubelet.claimed("old"), release.address
    release.make(old)
    release.hosts[HOSTS[0]].execute("zeoraid", "copy", "/old/filestorage/Data.fs", "127.0.0.1:8100", "-blob-dir", "/old/blobstorage")
    (old / "zeo.conf").write_text(f"<zeo>\naddress {OUTSIDE}:8100\n</zeo>\n<filestorage 1>\npath {old}/filestorage/Data.fs\nblob-dir {old}/blobstorage\n</filestorage>\n")
    release.engine.spawn("runzeo", sys.executable, "-m", "ZEO.runzeo", "-C", old / "zeo.conf")
    release.engine.names[OUTSIDE].append("old-zeo")
    release.address = "old-zeo:8100"
    for _ in range(2):
        release.commit()
        follow("old-zeo")
    release.address = service
    release.commit()


def check_memory(release: Release) -> None:
    section("the leader stays within its memory request under load")
    release.await_backup(release.hosts[HOSTS[0]])
    leader = release.await_ready()
    pod, container = release.pods()[leader], release.hosts[leader]
    run("podman", "run", "--rm", "--network=host", "zeoraid", "zeoraid", "bench", "-clients", "100", "-rounds", "1", f"{pod['status']['podIP']}:8100")
    run(*release.application, "fill", release.address, "large")
    release.commit()
    release.await_backup(container)
    namespace = os.readlink(f"/proc/{container.pid()}/ns/pid")
    peak = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if os.readlink(process / "ns/pid") == namespace:
                peak += sum(map(int, re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())))
    request = int(pod["spec"]["containers"][0]["resources"]["requests"]["memory"].removesuffix("Mi"))
    print(f"the peaks of its processes add up to {peak >> 10} MiB")
    require(0 < peak >> 10 <= request, f"the request is {request} MiB")


def check_lost_volumes(release: Release) -> None:
    def restore(name: str) -> None:
        release.hosts[name].execute(*suggested(release.hosts[name].execute(*RESTORE)))
        release.await_ready()
        release.commit()

    section("two of three volumes are lost, and serveFlags recovers from that")
    survivor = release.hosts[HOSTS[2]]
    release.lose_volumes(*HOSTS[:2])
    release.upgrade(serveFlags=["-refound"])
    follow("kubectl delete pods")
    retry(lambda: survivor.execute("zeoraid", "switchover", "-force"))
    retry(lambda: survivor.execute("zeoraid", "backup", "adopt", "-config", CONFIG, "main"))
    release.await_ready()
    release.commit()

    section("a restore recovers from the same loss")
    release.upgrade(serveFlags=[])
    release.await_rollout()
    release.await_ready()
    release.lose_volumes(*HOSTS[:2])
    restore(HOSTS[2])

    section("all volumes are lost, and the backup remains")
    release.await_backup(survivor)
    release.lose_volumes(*HOSTS[:3])
    restore(HOSTS[0])


def production(release: Release, _: str) -> None:
    install_with_options(release)
    check_import(release)
    check_monitoring(release)
    check_lost_volumes(release)
    check_memory(release)


# A name has the form OPERATION or OPERATION-FAULT.
SCENARIOS: dict[str, Callable[[Release, str], None]] = {
    "install-down": operations.install, "install": operations.install, "loss": operations.loss, "mistake": operations.mistake,
    **{operation.__name__ + fault: operation for fault in ("", "-down", "-refill")
       for operation in (operations.upgrade, operations.restart, operations.drain, operations.resize)},
    "budget-refill": operations.budget,
    "unnoticed": operations.unnoticed, "rollback-down": operations.rollback, "tenant-down": operations.tenant, "production": production,
}


def check(engine: Engine, scenarios: list[str], trial: bool) -> None:
    section("Kubernetes starts")
    run("helm", "lint", "--strict", CHART, "--set=image=zeoraid:test,existingSecret=db")
    release = Release(engine)
    enter = engine.work / "enter"
    variables = [f"{name}={value}" for name, value in os.environ.items() if name in ("HOME", "PATH", "KUBECONFIG") or name.startswith("CONTAINERS_")]
    command = ["nsenter", f"--target={os.environ['OUTER_PID']}", "--net", "--mount", "--pid", "env", "-i", "-C", str(PROJECT), *variables]
    enter.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    enter.chmod(0o700)
    for name in scenarios:
        section(f"chart:{name}")
        SCENARIOS[name](release, name.partition("-")[2])
    if trial:
        if not release.logs:
            release.deploy_application(1)
        print(f"To use the cluster, run: {enter} COMMAND\nTo end it, run: kill -KILL {os.environ['OUTER_PID']}", flush=True)
        signal.pause()
