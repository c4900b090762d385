"""Runs the clusters that examples/stack and packaging/helm describe. .ci/containers calls it.

    check.py CONTEXT WORK ETCD [stack|chart...]

Docker's and Kubernetes' own programs interpret the files. This script replaces only the container
engine, the kubelet and the DNS server.
"""

import copy
import dataclasses
import http.client
import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from machine import (
    BRIDGE,
    Container,
    Failure,
    Image,
    Machine,
    Spec,
    require,
    retry,
    run,
)

PROJECT = Path(__file__).resolve().parents[2]
START = time.monotonic()
CLIENT = sys.executable, str(PROJECT / "packaging/client.py")
RESTORE = "zeoraid", "restore", "-config", "/app/etc/zeo.conf"


def section(title: str) -> None:
    print(f"== containers: {title} ({time.monotonic() - START:.0f} s)", flush=True)


def suggested(output: str) -> list[str]:
    """Returns the last command that output suggests."""
    require(", run: " in output, f"no command in: {output}")
    return shlex.split(re.findall(r", run: (.*)", output)[-1])


class Cluster:
    """The hosts of a cluster, and an application that commits to them."""

    def __init__(self, machine: Machine, zeo_address: str) -> None:
        self.machine, self.zeo_address = machine, zeo_address
        self.hosts: dict[str, Container] = {}
        self.committed: list[str] = []

    def volume(self, name: str) -> Path:
        path = self.machine.work / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, self.machine.image.user, self.machine.image.user)
        return path

    def leader(self, backends: int) -> str:
        """Waits until every host reports that all backends are in sync, and returns the leader."""

        def attempt() -> str:
            leaders = set()
            for host in self.hosts.values():
                status = host.execute("zeoraid", "status")
                require(status.startswith("optimal") and f"{backends} of {backends} backends" in status, status)
                leaders.update(re.findall(r"led by (\S+)", status))
            require(len(leaders) == 1, f"the leaders are {leaders}")
            return str(leaders.pop())

        return retry(attempt)

    def await_member_removal(self) -> None:
        logs = [self.machine.work / f"{name}.log" for name in self.hosts]
        retry(lambda: require(any("etcd member removed" in log.read_text() for log in logs), "the former host is still an etcd member"))

    def commit(self) -> None:
        """Commits, and checks that all earlier commits are still there."""
        self.committed.append(f"commit {len(self.committed)}")
        retry(lambda: run(*CLIENT, "commit", self.zeo_address, self.committed[-1]))
        run(*CLIENT, "find", self.zeo_address, *self.committed)


class Stack(Cluster):
    def __init__(self, machine: Machine) -> None:
        directory = machine.work / "stack"
        shutil.copytree(PROJECT / "examples/stack", directory)
        for name in "zeoraid.secret", "zeoraid.token":
            (directory / name).write_text(secrets.token_urlsafe(24))
            (directory / name).chmod(0o600)
            os.chown(directory / name, 500, 500)
        run("docker", "stack", "config", "--compose-file", directory / "compose.yaml")
        self.model = json.loads(run("docker-compose", "--file", directory / "compose.yaml", "config", "--format", "json"))
        self.services: dict[str, Any] = self.model["services"]
        super().__init__(machine, self.services.pop("plone")["environment"]["ZEO_ADDRESS"])

    def start(self, *names: str) -> None:
        for name in names:
            service = self.services[name]
            mounts = {v["target"]: self.volume(v["source"]) for v in service["volumes"]}
            mounts |= {s["target"]: Path(self.model["secrets"][s["source"]]["file"]) for s in service["secrets"]}
            self.hosts[name] = Container(self.machine, Spec(name, service["environment"], mounts))
        for name in names:
            self.publish_when_healthy(self.hosts[name], self.services[name])

    @staticmethod
    def publish_when_healthy(host: Container, service: Any) -> None:
        retry(lambda: host.execute(*service["healthcheck"]["test"][1:]))
        host.publish([host.spec.name, *(service["networks"]["database"] or {}).get("aliases", [])])

    def restart_all(self) -> None:
        for host in self.hosts.values():
            host.stop()
        self.hosts.clear()
        self.start(*self.services)


def check_stack_restore(stack: Stack) -> None:
    section("a restore in a running host discards a commit")
    stack.leader(2)
    host, at = stack.hosts["zeo-one"], run(*CLIENT, "last", stack.zeo_address).strip()
    stack.commit()
    back = suggested(host.execute(*suggested(host.execute(*RESTORE, "-at", at))))
    stack.leader(2)
    run(*CLIENT, "miss", stack.zeo_address, stack.committed[-1])

    section("a one-off container takes that back while the stack is stopped")
    while stack.hosts:
        stack.hosts.popitem()[1].stop()
    Container(stack.machine, dataclasses.replace(host.spec, name="one-off", command=[*back, "-yes"])).wait()
    stack.start(*stack.services)
    stack.leader(2)
    stack.commit()


def check_stack(machine: Machine) -> None:
    section("a single container leaves a database in one of the stack's volumes")
    stack = Stack(machine)
    single = Container(machine, Spec("single", {}, {"/data": stack.volume("zeo-two")}))
    single.publish(["zeo"])
    stack.commit()
    single.stop()
    shutil.rmtree(stack.volume("zeo-two") / "zeoraid-state")

    section("the stack starts, although only healthy hosts have names")
    stack.start(*stack.services)
    stack.leader(2)
    stack.commit()
    for _ in range(2):
        section("the leader's node is lost, and returns with a new address")
        lost = stack.leader(2)
        stack.hosts.pop(lost).lose()
        stack.commit()
        stack.start(lost)
    check_stack_restore(stack)
    section("a deployment adds a host, and restarts all with new addresses")
    stack.leader(2)
    stack.services["zeo-four"] = copy.deepcopy(stack.services["zeo-one"])
    stack.services["zeo-four"]["environment"]["HOST"] = stack.services["zeo-four"]["volumes"][0]["source"] = "zeo-four"
    for service in stack.services.values():
        service["environment"]["ZEORAID_HOSTS"] += ",zeo-four"
    stack.restart_all()
    stack.hosts[stack.leader(3)].execute("start", "-reload")

    section("a reload removes the witness")
    stack.hosts[stack.leader(3)].execute("start", "-reload", ZEORAID_WITNESSES="")
    stack.await_member_removal()
    del stack.services["zeo-three"]
    for service in stack.services.values():
        del service["environment"]["ZEORAID_WITNESSES"]
    stack.restart_all()
    stack.leader(3)
    stack.commit()
    for host in stack.hosts.values():
        host.stop()


def start_kubernetes(work: Path, etcd: str) -> list["subprocess.Popen[bytes]"]:
    """Starts a control plane without nodes, and points kubectl and helm at it."""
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

    def start(name: str, *command: str) -> "subprocess.Popen[bytes]":
        with open(work / f"{name}.out", "wb") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    store = "http://127.0.0.1:2379"
    processes = [
        start("etcd", etcd, f"--data-dir={work}/etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}", "--listen-peer-urls=http://127.0.0.1:2380"),
        start("apiserver", "kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--advertise-address={BRIDGE}", f"--cert-dir={work}/pki",
              f"--token-auth-file={work}/tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.89.0.0/24",
              f"--service-account-issuer={server}", f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
    ]
    retry(lambda: run("kubectl", "get", "--raw", "/readyz"))
    return [*processes, start("controllers", "kube-controller-manager", f"--kubeconfig={work}/kubeconfig", "--secure-port=0", "--leader-elect=false",
                              "--controllers=statefulset,serviceaccount,disruption")]


def get(*what: str) -> Any:
    return json.loads(run("kubectl", "get", *what, "--output=json"))


class Chart(Cluster):
    def __init__(self, machine: Machine) -> None:
        super().__init__(machine, "db-zeoraid.site.svc:8100")
        self.pods: dict[str, Any] = {}

    def install(self, replicas: int, *flags: str) -> None:
        run("helm", "upgrade", "--install", "db", PROJECT / "packaging/helm", f"--set=image=zeoraid:test,existingSecret=db,replicas={replicas}",
            f"--set-json=serveFlags={json.dumps(flags)}", "--set=mirrorConfig=pack-schedule sun 03:00 UTC\npack-retention 7d\n<backup main>\nurl /backup\n</backup>",
            '--set-json=volumes=[{"name":"backup","persistentVolumeClaim":{"claimName":"backup"}}],volumeMounts=[{"name":"backup","mountPath":"/backup"}]',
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
        require(pod["securityContext"]["runAsUser"] == self.machine.image.user, "the pod has another user than the image")
        env = {v["name"]: v.get("value") or self.pods[name]["metadata"][v["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.")] for v in container["env"]}
        mounts = {m["mountPath"]: sources[m["name"]] for m in container["volumeMounts"]}
        host = self.hosts[name] = Container(self.machine, Spec(name, env, mounts, container["securityContext"]["readOnlyRootFilesystem"], container["command"]))
        service = get("service", pod["subdomain"])["spec"]
        require(service["publishNotReadyAddresses"] and service["selector"].items() <= self.pods[name]["metadata"]["labels"].items(), "the pod gets no name")
        host.publish([f"{pod['hostname']}.{pod['subdomain']}.site.svc.cluster.local"])
        self.probe(name, "startupProbe")

    def probe(self, name: str, kind: str) -> None:
        container = self.pods[name]["spec"]["containers"][0]
        request = container[kind]["httpGet"]
        port = next(p["containerPort"] for p in container["ports"] if p["name"] == request["port"])

        def attempt() -> None:
            connection = http.client.HTTPConnection(self.hosts[name].address, port, timeout=container[kind]["timeoutSeconds"])
            connection.request("GET", request["path"])
            with connection.getresponse() as response:
                require(response.status == 200, f"{kind} of {name}: {response.read().decode()}")

        retry(attempt)

    def await_ready(self) -> None:
        for name, host in self.hosts.items():
            self.probe(name, "livenessProbe")
            self.probe(name, "readinessProbe")
            host.publish([self.machine.names[host.address][0], self.zeo_address.split(":")[0]])

    def lose_volumes(self, *names: str) -> None:
        for name in names:
            self.hosts.pop(name).lose()
            shutil.rmtree(self.volume(f"data-{name}"))

    def restore(self, name: str) -> None:
        self.hosts[name].execute(*suggested(self.hosts[name].execute(*RESTORE)))
        self.await_ready()
        self.commit()

    def reload(self) -> None:
        retry(lambda: self.hosts["db-zeoraid-0"].execute("zeoraid", "reload", "-token-file", "/run/secrets/zeoraid/token"))


def check_chart(machine: Machine, etcd: str) -> None:
    section("the chart installs under the restricted Pod Security profile")
    control_plane = start_kubernetes(machine.work, etcd)
    run("kubectl", "create", "namespace", "site")
    run("kubectl", "label", "namespace", "site", "pod-security.kubernetes.io/enforce=restricted")
    run("kubectl", "create", "secret", "generic", "db", *(f"--from-literal={key}={secrets.token_urlsafe(24)}" for key in ("secret", "token")))
    run("helm", "lint", "--strict", PROJECT / "packaging/helm", "--set=image=zeoraid:test,existingSecret=db")
    chart = Chart(machine)
    chart.install(3)
    refused = subprocess.run(["kubectl", "run", "plain", "--image=zeoraid:test", "--dry-run=server"], capture_output=True, text=True, check=False)
    require("violates PodSecurity" in refused.stderr, f"the profile is not in force: {refused.stderr}")
    retry(lambda: require(get("poddisruptionbudget", "db-zeoraid")["status"]["expectedPods"] == 3, "the disruption budget misses the pods"))

    section("its pods form a cluster")
    Container(machine, Spec("init", {}, {"/backup": chart.volume("backup")}, command=["zeoraid", "backup", "init", "/backup"])).wait()
    for name in chart.pods:
        chart.start(name)
    chart.await_ready()
    chart.commit()

    section("the leader's node is lost, and its pod returns with a new address and an empty volume")
    lost = chart.leader(3)
    chart.hosts.pop(lost).lose()
    chart.commit()
    shutil.rmtree(chart.volume(f"data-{lost}"))
    chart.start(lost)
    chart.await_ready()

    section("a rolling update")
    for name in sorted(chart.pods, reverse=True):
        chart.hosts.pop(name).stop()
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
    chart.hosts.pop("db-zeoraid-3").stop()
    chart.reload()
    chart.await_member_removal()
    chart.leader(3)
    chart.commit()

    section("two of three volumes are lost, and serveFlags recovers from that")
    chart.lose_volumes("db-zeoraid-0", "db-zeoraid-1")
    chart.hosts.pop("db-zeoraid-2").stop()
    chart.install(3, "-refound")
    for name in chart.pods:
        chart.start(name)
    survivor = chart.hosts["db-zeoraid-2"]
    retry(lambda: survivor.execute("zeoraid", "switchover", "-force", "-token-file", "/run/secrets/zeoraid/token"))
    chart.await_ready()
    chart.commit()

    section("a restore recovers from the same loss")
    chart.install(3)
    chart.lose_volumes("db-zeoraid-0", "db-zeoraid-1")
    for name in "db-zeoraid-0", "db-zeoraid-1":
        chart.start(name)
    chart.restore("db-zeoraid-2")

    section("all volumes are lost, and the backup remains")
    last = str(int(run(*CLIENT, "last", chart.zeo_address), 16))
    retry(lambda: require(last in survivor.execute("zeoraid", "backup", "status", "-json", "/backup"), "the backup lacks the last commit"))
    chart.lose_volumes(*chart.pods)
    for name in chart.pods:
        chart.start(name)
    chart.restore("db-zeoraid-0")
    for host in chart.hosts.values():
        host.stop()
    for process in control_plane:
        process.kill()
        process.wait()


def main(context: str, directory: str, etcd: str, *parts: str) -> None:
    work = Path(directory)
    os.environ["HOME"] = directory  # no settings of the caller reach docker, kubectl or helm
    section("buildah builds the image")
    machine = Machine(Image(Path(context), work), work)
    try:
        if "stack" in parts or not parts:
            check_stack(machine)
        if "chart" in parts or not parts:
            check_chart(machine, etcd)
    except (Failure, OSError, subprocess.TimeoutExpired):
        for log in sorted(work.glob("*.log")):
            print(f"-- {log}", *log.read_text().splitlines()[-15:], sep="\n")
        raise
    section("passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
