"""Runs the pods of packaging/helm under podman.

Helm, the API server and the controller manager make the pods. This module replaces the kubelet and the DNS server.
"""

import contextlib
import http.client
import itertools
import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from engine import (
    OUTSIDE,
    PROJECT,
    RESTORE,
    USER,
    Container,
    Engine,
    Failure,
    Site,
    manual,
    pin_bridges,
    require,
    retry,
    run,
    section,
    suggested,
)

CHART = PROJECT / "packaging/helm"


def start_kubernetes(engine: Engine) -> None:
    """Starts a control plane without nodes, and points kubectl and helm at it."""
    work, etcd = engine.work, os.environ["RAIDSTORAGE_ETCD"]
    key, token, server = work / "accounts.key", secrets.token_hex(16), "https://127.0.0.1:6443"
    run("openssl", "genrsa", "-out", key, "2048")
    (work / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    os.environ["KUBECONFIG"] = str(work / "kubeconfig")
    Path(os.environ["KUBECONFIG"]).write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": str(work / "pki/apiserver.crt")}}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": "site"}}],
    }))
    store = "http://127.0.0.1:2379"
    engine.spawn("etcd", etcd, f"--data-dir={work}/etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}", "--listen-peer-urls=http://127.0.0.1:2380")
    engine.spawn("apiserver", "kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--advertise-address={OUTSIDE}", f"--cert-dir={work}/pki",
                 f"--token-auth-file={work}/tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24",
                 f"--service-account-issuer={server}", f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}")
    retry(lambda: run("kubectl", "get", "--raw", "/readyz"))
    engine.spawn("controllers", "kube-controller-manager", f"--kubeconfig={work}/kubeconfig", "--secure-port=0", "--leader-elect=false",
                 "--controllers=statefulset,serviceaccount,disruption")


def define_operator_kinds(work: Path) -> None:
    """Lets the API server store the resources of the Prometheus Operator, without their schemas."""
    for kind in "PodMonitor", "PrometheusRule":
        plural, schema = kind.lower() + "s", {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        (work / "kind.json").write_text(json.dumps({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.monitoring.coreos.com"},
            "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
        }))
        run("kubectl", "create", "--filename", work / "kind.json")
    retry(lambda: get("podmonitors,prometheusrules"))


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


class Chart(Site):
    def __init__(self, engine: Engine) -> None:
        super().__init__("db-zeoraid.site.svc:8100")
        self.engine, self.volume = engine, engine.volume
        self.pods: dict[str, Any] = {}
        self.addresses: dict[str, str] = {}
        self.numbers = itertools.count(2)  # each pod gets an address that no earlier one had
        run("podman", "network", "create", "--disable-dns", "--subnet=10.90.0.0/24", "pods")

    def install(self, replicas: int, *flags: str) -> None:
        run("helm", "upgrade", "--install", "db", CHART, f"--set=image=zeoraid,existingSecret=db,replicas={replicas},priorityClassName=database",
            "--set=podMonitor.enabled=true,prometheusRule.enabled=true,podMonitor.labels.release=prometheus,prometheusRule.labels.release=prometheus",
            f"--set-json=serveFlags={json.dumps(flags)}", "--set=mirrorConfig=pack-schedule sun 03:00 UTC\npack-retention 7d\n<backup main>\nurl /backup\n</backup>",
            "--set-json=volumes=" + json.dumps([{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in ("backup", "old")]),
            '--set-json=volumeMounts=[{"name":"backup","mountPath":"/backup"},{"name":"old","mountPath":"/old","readOnly":true}]',
            '--set-json=networkPolicy.admins=[{"podSelector":{"matchLabels":{"app":"prometheus"}}}]')

        def attempt() -> None:
            self.pods = {pod["metadata"]["name"]: pod for pod in get("pods")["items"]}
            require(len(self.pods) == replicas, run("kubectl", "get", "events"))
            if any(pod["spec"]["containers"][0]["command"][1:] != list(flags) for pod in self.pods.values()):
                run("kubectl", "delete", "pods", "--selector=app.kubernetes.io/instance=db", "--wait=false")
                raise Failure("the pods have their former flags")

        retry(attempt)
        for volume in self.pods["db-zeoraid-0"]["spec"]["volumes"]:  # running pods see a changed ConfigMap
            self.source(volume)

    def source(self, volume: Any) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            return self.volume(claim["claimName"])
        path = self.volume(volume["name"])
        if secret := volume.get("secret"):
            for item in secret["items"]:
                file = path / item["path"]
                if not file.exists():
                    file.write_text(run("kubectl", "get", "secret", secret["secretName"], f"--output=go-template={{{{.data.{item['key']}|base64decode}}}}"))
                    file.chmod(secret["defaultMode"])
                    os.chown(file, 0, self.pods["db-zeoraid-0"]["spec"]["securityContext"]["fsGroup"])
        else:
            for name, text in get("configmap", volume["configMap"]["name"])["data"].items():
                (path / name).write_text(text)
        return path

    def start(self, name: str) -> None:
        pod = self.pods[name]["spec"]
        container, sources = pod["containers"][0], {v["name"]: self.source(v) for v in pod["volumes"]}
        require(pod["securityContext"]["runAsUser"] == USER, "the pod has another user than the image")
        env = {v["name"]: v.get("value") or self.pods[name]["metadata"][v["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.")] for v in container["env"]}
        security, self.addresses[name] = container["securityContext"], f"10.90.0.{next(self.numbers)}"
        # A kubelet may ignore the volumes that an image declares.
        run("podman", "run", "--detach", "--pull=never", f"--name={name}", f"--hostname={pod['hostname']}", "--network=pods", f"--ip={self.addresses[name]}",
            "--image-volume=ignore", f"--read-only={security['readOnlyRootFilesystem']}", "--read-only-tmpfs=false",
            "--user={runAsUser}:{runAsGroup}".format_map(pod["securityContext"]), *(f"--cap-drop={c}" for c in security["capabilities"]["drop"]),
            *([] if security["allowPrivilegeEscalation"] else ["--security-opt=no-new-privileges"]), *(f"--env={k}={v}" for k, v in env.items()),
            *(f"--volume={sources[m['name']]}:{m['mountPath']}:{'ro' if m.get('readOnly') else 'rw'}" for m in container["volumeMounts"]),
            container["image"], *container["command"])
        pin_bridges()
        self.hosts[name] = Container(name)
        service = get("service", pod["subdomain"])["spec"]
        require(service["publishNotReadyAddresses"] and service["selector"].items() <= self.pods[name]["metadata"]["labels"].items(), "the pod gets no name")
        self.engine.names[self.addresses[name]] = [f"{pod['hostname']}.{pod['subdomain']}.site.svc.cluster.local"]
        self.probe(name, "startupProbe")

    def probe(self, name: str, kind: str) -> None:
        container = self.pods[name]["spec"]["containers"][0]
        request = container[kind]["httpGet"]
        port = next(p["containerPort"] for p in container["ports"] if p["name"] == request["port"])

        def attempt() -> None:
            connection = http.client.HTTPConnection(self.addresses[name], port, timeout=container[kind]["timeoutSeconds"])
            connection.request("GET", request["path"])
            with connection.getresponse() as response:
                require(response.status == 200, f"{kind} of {name}: {response.read().decode()}")

        retry(attempt)

    def await_ready(self) -> None:
        for name in self.hosts:
            self.probe(name, "livenessProbe")
            self.probe(name, "readinessProbe")
            self.engine.names[self.addresses[name]][1:] = [self.address.split(":")[0]]

    def stop(self, name: str) -> None:
        self.hosts.pop(name).stop()
        del self.engine.names[self.addresses[name]]

    def lose(self, name: str) -> None:
        """Ends a pod as the loss of its node does, without a last packet."""
        run("nsenter", "--net", "--target", run("podman", "inspect", "--format={{.State.Pid}}", name).strip(), "ip", "link", "set", "eth0", "down")
        run("podman", "rm", "--force", "--time=0", self.hosts.pop(name).name)
        del self.engine.names[self.addresses[name]]

    def follow_manual(self, words: str) -> str:
        _, _, pod, _, *command = shlex.split(manual("containers.md", words))  # kubectl exec POD -- COMMAND
        return self.hosts[pod].execute(*command)

    def lose_volumes(self, *names: str) -> None:
        for name in names:
            self.lose(name)
            shutil.rmtree(self.volume(f"data-{name}"))

    def restore(self, name: str) -> None:
        self.hosts[name].execute(*suggested(self.hosts[name].execute(*RESTORE)))
        self.await_ready()
        self.commit()

    def reload(self) -> None:
        retry(lambda: self.follow_manual("-- zeoraid reload"))


def check_monitoring(chart: Chart) -> None:
    section("the PodMonitor finds the metrics, and Prometheus accepts the rules")
    pod = chart.pods["db-zeoraid-0"]
    (monitor,), (rules,) = (get(kind, "--selector=release=prometheus")["items"] for kind in ("podmonitors", "prometheusrules"))
    for selector in monitor["spec"]["selector"], pod["spec"]["topologySpreadConstraints"][0]["labelSelector"]:
        require(selector["matchLabels"].items() <= pod["metadata"]["labels"].items(), f"{selector} misses the pods")
    require(pod["spec"]["priority"] == 1000, "the pod lacks its priority")
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    port = next(p["containerPort"] for p in pod["spec"]["containers"][0]["ports"] if p["name"] == endpoint["port"])
    connection = http.client.HTTPConnection(chart.addresses["db-zeoraid-0"], port, timeout=60)
    connection.request("GET", endpoint["path"])
    require(b"zeoraid_leading" in connection.getresponse().read(), "the endpoint has no metrics")
    (chart.engine.work / "alerts.yml").write_text(json.dumps(rules["spec"]))
    run("promtool", "test", "rules", shutil.copy(PROJECT / "monitoring/alerts_test.yml", chart.engine.work))
    refusal = run("helm", "template", CHART, "--set=image=zeoraid,existingSecret=db,podMonitor.enabled=true", statuses=[1])
    require("networkPolicy.admins" in refusal, refusal)


def check_import(chart: Chart) -> None:
    section("a site is imported from its files, and then twice from its runzeo")
    old, service = chart.volume("old"), chart.address
    chart.make(old)
    chart.hosts["db-zeoraid-0"].execute("zeoraid", "copy", "/old/filestorage/Data.fs", "127.0.0.1:8100", "-blob-dir", "/old/blobstorage")
    (old / "zeo.conf").write_text(f"<zeo>\naddress {OUTSIDE}:8100\n</zeo>\n<filestorage 1>\npath {old}/filestorage/Data.fs\nblob-dir {old}/blobstorage\n</filestorage>\n")
    chart.engine.spawn("runzeo", sys.executable, "-m", "ZEO.runzeo", "-C", old / "zeo.conf")
    chart.engine.names[OUTSIDE], chart.address = ["old-zeo"], "old-zeo:8100"
    for _ in range(2):
        chart.commit()
        chart.follow_manual("old-zeo")
    chart.address = service
    chart.commit()


def check_memory(chart: Chart) -> None:
    section("the leader stays within its memory request under load")
    chart.await_backup(chart.hosts["db-zeoraid-0"])
    leader = chart.leader(3)
    run("podman", "run", "--rm", "--network=pods", "zeoraid", "zeoraid", "bench", "-clients", "100", "-rounds", "1", f"{chart.addresses[leader]}:8100")
    run(*chart.application, "fill", chart.address, "large")
    chart.commit()
    chart.await_backup(chart.hosts[leader])
    namespace = os.readlink(f"/proc/{run('podman', 'inspect', '--format={{.State.Pid}}', leader).strip()}/ns/pid")
    peak = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if os.readlink(process / "ns/pid") == namespace:
                peak += sum(map(int, re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())))
    request = int(chart.pods[leader]["spec"]["containers"][0]["resources"]["requests"]["memory"].removesuffix("Mi"))
    print(f"the peaks of its processes add up to {peak >> 10} MiB")
    require(0 < peak >> 10 <= request, f"the request is {request} MiB")


def check(engine: Engine) -> None:
    section("the chart installs under the restricted Pod Security profile")
    start_kubernetes(engine)
    define_operator_kinds(engine.work)
    run("kubectl", "create", "priorityclass", "database", "--value=1000")
    run("kubectl", "create", "namespace", "site")
    run("kubectl", "label", "namespace", "site", "pod-security.kubernetes.io/enforce=restricted")
    run("kubectl", "create", "secret", "generic", "db", *(f"--from-literal={key}={secrets.token_urlsafe(24)}" for key in ("secret", "token")))
    run("helm", "lint", "--strict", CHART, "--set=image=zeoraid:test,existingSecret=db")
    chart = Chart(engine)
    chart.install(3)
    refused = subprocess.run(["kubectl", "run", "plain", "--image=zeoraid:test", "--dry-run=server"], capture_output=True, text=True, check=False)
    require("violates PodSecurity" in refused.stderr, f"the profile is not in force: {refused.stderr}")
    retry(lambda: require(get("poddisruptionbudget", "db-zeoraid")["status"]["expectedPods"] == 3, "the disruption budget misses the pods"))

    section("its pods form a cluster")
    run("podman", "run", "--rm", f"--volume={chart.volume('backup')}:/backup", "zeoraid", "zeoraid", "backup", "init", "/backup")
    for name in chart.pods:
        chart.start(name)
    chart.await_ready()
    check_import(chart)
    check_monitoring(chart)

    section("the leader's node is lost, and its pod returns with a new address and an empty volume")
    lost = chart.leader(3)
    chart.lose(lost)
    chart.commit()
    shutil.rmtree(chart.volume(f"data-{lost}"))
    chart.start(lost)
    chart.await_ready()

    section("a rolling update")
    for name in sorted(chart.pods, reverse=True):
        chart.stop(name)
        chart.commit()
        chart.start(name)
        chart.await_ready()

    section("an upgrade and a reload add a host, and remove it")
    chart.install(4)
    chart.start("db-zeoraid-3")
    chart.reload()
    chart.await_ready()
    chart.leader(4)
    chart.install(3)
    chart.stop("db-zeoraid-3")
    chart.reload()
    chart.await_member_removal()
    chart.leader(3)
    chart.commit()

    section("two of three volumes are lost, and serveFlags recovers from that")
    chart.lose_volumes("db-zeoraid-0", "db-zeoraid-1")
    chart.stop("db-zeoraid-2")
    chart.install(3, "-refound")
    for name in chart.pods:
        chart.start(name)
    survivor = chart.hosts["db-zeoraid-2"]
    retry(lambda: survivor.execute("zeoraid", "switchover", "-force"))
    chart.await_ready()
    chart.commit()

    section("a restore recovers from the same loss")
    chart.install(3)
    chart.lose_volumes("db-zeoraid-0", "db-zeoraid-1")
    for name in "db-zeoraid-0", "db-zeoraid-1":
        chart.start(name)
    chart.restore("db-zeoraid-2")

    section("all volumes are lost, and the backup remains")
    chart.await_backup(survivor)
    chart.lose_volumes(*chart.pods)
    for name in chart.pods:
        chart.start(name)
    chart.restore("db-zeoraid-0")
    check_memory(chart)
