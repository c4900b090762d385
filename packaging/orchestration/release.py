"""The release db of the chart, with an application, as the manual sets them up."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from control_plane import CORE, NAMESPACE, ControlPlane
from engine import PROJECT, Container, Engine, Site, manual, require, retry, run
from kubelet import DOMAIN, NODES, PYTHON_IMAGE, Kubelet, is_ready
from pauses import WRITER, measured

CHART = PROJECT / "packaging/helm"
HOSTS = [f"db-zeoraid-{i}" for i in range(5)]
CLIENTS = 2
RELEASED = "1e149d77"  # the newest release, as in .ci/containers
RELEASED_IMAGE = "zeoraid:0.10.0"


def block(words: str, replacements: dict[str, str] | None = None) -> str:
    text = manual("setups/kubernetes.md", words)
    for old, new in (replacements or {}).items():
        require(old in text, f"{old!r} is not in: {text}")
        text = text.replace(old, new)
    return text.replace("REGISTRY/zeoraid:TAG", "zeoraid")


def follow(words: str, replacements: dict[str, str] | None = None) -> str:
    return run("sh", "-c", block(words, replacements), cwd=PROJECT)


class Command:
    """A block of commands that runs in the background."""

    def __init__(self, work: Path, text: str, name: str = "command") -> None:
        self.log = work / f"{name}.log"
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(["sh", "-c", text], cwd=PROJECT, stdout=log, stderr=log)

    def await_output(self, words: str) -> None:
        retry(lambda: require(words in self.log.read_text() or self.process.poll() is not None, self.log.read_text()))
        require(self.process.poll() is None, f"the command has not waited: {self.log.read_text()}")

    def finish(self) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(420)
        require(self.process.returncode == 0, self.log.read_text())


class Release(Site):
    def __init__(self, engine: Engine) -> None:
        super().__init__(f"db-zeoraid.{DOMAIN}:8100")
        self.engine, self.api = engine, ControlPlane(engine)
        self.kubelet = Kubelet(engine, self.api)
        self.logs: list[Path] = []  # of the connected clients
        self.filled = False  # whether a refill takes a while
        run("kubectl", "taint", "node", NODES[-1], "application:NoSchedule")  # no fault or drain hits the clients
        released = engine.work / "released"
        released.mkdir()
        run("sh", "-c", 'git -c safe.directory="$PWD" archive "$0" packaging/helm | tar -x -C "$1"', RELEASED, released, cwd=PROJECT)
        shutil.copy(os.environ["RAIDSTORAGE_RELEASED"], released / "zeoraid")
        (released / "Containerfile").write_text("FROM zeoraid\nCOPY zeoraid /app/bin/zeoraid\n")
        run("podman", "build", "--pull=never", "--format=docker", f"--tag={RELEASED_IMAGE}", released)
        self.released_chart = released / "packaging/helm"

    def pods(self, selector: str = "app.kubernetes.io/instance=db") -> dict[str, Any]:
        return self.api.named(f"{CORE}/pods?labelSelector={selector}")

    def node(self, pod: str) -> str:
        return str(self.pods()[pod]["spec"]["nodeName"])

    def power(self, node: str, state: str) -> None:
        self.api.request("PATCH", f"/api/v1/nodes/{node}", {"metadata": {"annotations": {"power": state}}})

    def values(self, values: dict[str, Any]) -> str:
        """Returns the flag that gives these values to helm."""
        (self.engine.work / "values.json").write_text(json.dumps(values))
        return f"--values={self.engine.work}/values.json"

    def install(self, *flags: str, released: bool = False) -> None:
        replacements = {"storage=50Gi": " ".join(["storage=50Gi", *flags])}
        if released:
            replacements |= {"packaging/helm": str(self.released_chart), "REGISTRY/zeoraid:TAG": RELEASED_IMAGE, "admissionPolicies=true,": ""}
        follow("helm install", replacements)

    def upgrade(self, **values: object) -> None:
        run("helm", "upgrade", "db", CHART, "--reuse-values", self.values(values))

    def await_rollout(self) -> None:
        Command(self.engine.work, "kubectl rollout status statefulset db-zeoraid").finish()

    def refusals(self) -> int:
        """Returns how often the admission policies have refused a request of a controller."""
        return (self.engine.work / "controllers.out").read_text().count("ValidatingAdmissionPolicy")

    def await_policies(self) -> None:
        """Waits until the admission policies protect the last host. Another one must be down."""
        request = "kubectl", "delete", "--raw", f"{CORE}/pods/{HOSTS[2]}?dryRun=All"
        retry(lambda: require("ValidatingAdmissionPolicy" in run(*request, statuses=[1]), "no policy applies"))

    def remove(self) -> None:
        self.disconnect()
        run("helm", "uninstall", "db", "--ignore-not-found")
        retry(lambda: require(not self.pods(), "the pods remain"))
        run("kubectl", "delete", "persistentvolumeclaims,secrets", "--all")
        # Without "evictions", the API server would stop watching StatefulSets for all later policies.
        for policy in "peers", "replicas":
            run("kubectl", "delete", "validatingadmissionpolicy,validatingadmissionpolicybinding", f"{NAMESPACE}.db-zeoraid.{policy}", "--ignore-not-found")
        self.committed, self.filled = [], False

    def await_ready(self, hosts: int = 3) -> str:
        """Waits until Kubernetes and the cluster agree that all is well, and returns the leader."""

        def attempt() -> None:
            states = {name: is_ready(pod) and "deletionTimestamp" not in pod["metadata"] for name, pod in self.pods().items()}
            require(states == dict.fromkeys(HOSTS[:hosts], True), f"the readiness of the pods is {states}")

        retry(attempt)
        self.hosts = {name: Container(f"{name}.zeoraid") for name in HOSTS[:hosts]}
        return self.leader(hosts)

    def await_config(self) -> None:
        """Waits until the running pods see the current file."""
        text = self.api.request("GET", f"{CORE}/configmaps/db-zeoraid")["data"]["zeo.conf"]
        running = [pod for name, pod in list(self.kubelet.workers.items()) if name in HOSTS and pod.address]
        retry(lambda: require(all((self.engine.volume(f"{pod.uid}-config") / "zeo.conf").read_text() == text for pod in running), "a pod has the old file"))

    def deploy_application(self, replicas: int) -> None:
        """Creates the Deployment plone, which is not connected yet."""
        security = {"runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}
        container = {"name": "plone", "image": PYTHON_IMAGE, "command": WRITER, "env": [{"name": "TMPDIR", "value": "/data"}], "securityContext": security}
        pod = {"containers": [container], "nodeSelector": {"kubernetes.io/hostname": NODES[-1]}, "tolerations": [{"key": "application", "operator": "Exists"}]}
        self.api.create(f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments", {"metadata": {"name": "plone"}, "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "plone"}}, "template": {"metadata": {"labels": {"app": "plone"}}, "spec": pod},
        }})

    def disconnect(self) -> None:
        run("kubectl", "delete", "deployment", "plone", "--ignore-not-found", "--cascade=foreground")
        self.logs = []

    def connect(self, hosts: int = 3) -> None:
        """Starts the application, with a proxy that lists this many hosts."""
        lines = [f"            - {name}.db-zeoraid-hosts:8100\n" for name in HOSTS]
        self.deploy_application(0)
        follow("kubectl patch deployment plone", {lines[2]: "".join(lines[2:hosts])})
        run("kubectl", "scale", "deployment", "plone", f"--replicas={CLIENTS}")
        retry(lambda: require(len(self.pods("db-zeoraid-client=true")) == CLIENTS, "the application has no pods"))
        self.logs = [self.kubelet.logs / f"{name}.plone.log" for name in self.pods("app=plone")]

    def measured(self, title: str) -> contextlib.AbstractContextManager[None]:
        return measured(title, self.logs, lambda: self.address)

    def lose_volumes(self, *names: str) -> None:
        """Ends pods without a shutdown, and lets Kubernetes replace them and their claims."""
        lost = [self.kubelet.workers[name] for name in names]
        for pod in lost:
            self.power(pod.spec["nodeName"], "off")
        retry(lambda: require(not any(pod.address for pod in lost), "a pod still runs"))
        for pod in lost:
            self.api.request("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod.name}")
            self.api.request("DELETE", f"{CORE}/pods/{pod.name}", {"gracePeriodSeconds": 0, "propagationPolicy": "Background"})
        retry(lambda: require(not any(pod.is_alive() for pod in lost), "a pod still exists"))
        for pod in lost:
            self.power(pod.spec["nodeName"], "on")
        self.await_started(*names)

    def await_started(self, *names: str) -> None:
        retry(lambda: [self.hosts[name].execute("start", "-healthy") for name in names])
