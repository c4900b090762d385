"""Plays the kubelets: runs the pods that Kubernetes assigns to the nodes, and reports their probes.

It also provides a volume for each claim, and DNS for the Services. It makes no decision about a pod.
A node with the annotation power=off is lost: its pods end without a last packet, and it reports nothing.
"""

import base64
import contextlib
import http.client
import ipaddress
import os
import subprocess
import threading
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Any

from control_plane import CORE, NAMESPACE, ControlPlane
from engine import OUTSIDE, PYTHON_MOUNTS, Engine, Failure, run

NODES = [f"node-{i}" for i in range(6)]
GATEWAY = "10.90.0.1"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
PYTHON_IMAGE = "python"  # its containers get this machine's Python


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def is_ready(resource: Any) -> bool:
    return any(c["type"] == "Ready" and c["status"] == "True" for c in resource["status"].get("conditions", []))


def fetch(address: str, container: Any, request: Any, timeout: float) -> str | None:
    """Returns the response to the HTTP request of a probe or a scrape, or None if it fails."""
    port = next((p["containerPort"] for p in container["ports"] if p.get("name") == request["port"]), request["port"])
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        connection.request("GET", request["path"])
        if (response := connection.getresponse()).status == 200:
            return response.read().decode()
    return None


class Probe:
    def __init__(self, container: Any, kind: str, address: str) -> None:
        self.container, self.spec, self.address = container, container.get(kind), address
        self.passing, self.failed, self.failures = not self.spec, False, 0
        self.due = time.monotonic() + (self.spec or {}).get("initialDelaySeconds", 0)

    def update(self) -> None:
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            success = fetch(self.address, self.container, self.spec["httpGet"], self.spec["timeoutSeconds"]) is not None
            self.failures = 0 if success else self.failures + 1
            self.failed = self.failures >= self.spec["failureThreshold"]
            self.passing = success or self.passing and not self.failed


class Process:
    """One run of a container."""

    def __init__(self, pod: "Pod", container: Any) -> None:
        self.name, self.since, self.restart_at = f"{pod.name}.{container['name']}", timestamp(), time.monotonic() + 10
        self.startup, self.liveness, self.readiness = (Probe(container, f"{kind}Probe", pod.address) for kind in ("startup", "liveness", "readiness"))
        with open(pod.kubelet.logs / f"{self.name}.log", "ab") as log:
            self.podman = subprocess.Popen(["podman", "run", "--rm", f"--name={self.name}", *pod.arguments(container)], stdout=log, stderr=log)

    def running(self) -> bool:
        return self.podman.poll() is None

    def probe(self) -> None:
        for probe in [self.liveness, self.readiness] if self.startup.passing else [self.startup]:
            probe.update()

    def ready(self) -> bool:
        return self.running() and self.startup.passing and self.readiness.passing

    def stop(self, grace: int) -> None:
        while self.running():  # podman may not have created the container yet
            subprocess.run(["podman", "stop", f"--time={grace}", self.name], capture_output=True, check=False)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.podman.wait(2)


class Pod(threading.Thread):
    def __init__(self, kubelet: "Kubelet", resource: Any) -> None:
        super().__init__(name=resource["metadata"]["name"], daemon=True)
        self.kubelet, self.spec, self.uid = kubelet, resource["spec"], resource["metadata"]["uid"]
        self.containers = self.spec.get("initContainers", []) + self.spec["containers"]  # all of the former are taken for sidecars
        self.processes: dict[str, Process] = {}
        self.address = ""  # also the name of its network namespace and link
        self.reported: object = None
        self.restarts: Counter[str] = Counter()
        self.slow = False

    def run(self) -> None:
        while (resource := self.kubelet.pods.get(self.name)) and resource["metadata"]["uid"] == self.uid:
            try:
                self._sync(resource)
            except (Failure, OSError) as error:
                self.kubelet.log(f"{self.name}: {error}")
            time.sleep(0.5)
        self._halt()

    def _sync(self, resource: Any) -> None:
        if self.spec["nodeName"] not in self.kubelet.powered:
            self._halt()
        elif "deletionTimestamp" in resource["metadata"]:
            self._terminate(resource["metadata"]["deletionGracePeriodSeconds"])
        else:
            if not self.address:
                self._connect()
            if self.slow and self.name != self.kubelet.slow:
                run("tc", "qdisc", "delete", "dev", self.address, "root")
                self.slow = False
            for volume in self.spec.get("volumes", []):
                self.source(volume)  # a running pod sees a changed ConfigMap
            for container in self.containers:
                self._supervise(container)
            self._report(resource)

    def ready(self) -> bool:
        """Returns the result of the probes, which Kubernetes may not know."""
        return bool(self.address) and sum(process.ready() for process in list(self.processes.values())) == len(self.containers)

    def _connect(self) -> None:
        name = str(self.kubelet.addresses.pop(0))
        run("sh", "-ec", f"""ip netns add {name}; ip link add {name} up master pods type veth peer name eth0 netns {name}
            for words in 'link set lo up' 'link set eth0 up' 'address add {name}/22 dev eth0' 'route add default via {GATEWAY}'; do ip -n {name} $words; done""")
        self.address, self.slow = name, self.name == self.kubelet.slow
        if self.slow:
            run("tc", "qdisc", "add", "dev", name, "root", "tbf", "rate", "4mbit", "burst", "64kb", "latency", "50ms")

    def _halt(self) -> None:
        if address := self.address:
            run("ip", "link", "set", address, "nomaster")
            self.address = ""
            while self.processes:
                self.processes.popitem()[1].stop(0)
            run("ip", "netns", "delete", address)

    def _terminate(self, grace: int) -> None:
        if was_ready := self.ready():
            self.kubelet.stops.append((self.name, [pod.name for pod in list(self.kubelet.workers.values()) if not pod.ready()]))
        while self.processes:  # sidecars last
            process = self.processes.popitem()[1]
            process.stop(grace)
            if was_ready and process.podman.returncode:
                self.kubelet.unclean.append(process.name)
        self._halt()
        self.kubelet.api.request("DELETE", f"{CORE}/pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def _supervise(self, container: Any) -> None:
        process = self.processes.get(container["name"])
        if process and process.running():
            process.probe()
            if process.startup.failed or process.liveness.failed:
                process.stop(self.spec["terminationGracePeriodSeconds"])
        elif not process or time.monotonic() > process.restart_at:
            self.restarts[container["name"]] += bool(process)
            self.processes[container["name"]] = Process(self, container)

    def _report(self, resource: Any) -> None:
        def statuses(kind: str) -> list[object]:
            return [{"name": c["name"], "image": c["image"], "imageID": "", "ready": p.ready(), "started": p.running(), "restartCount": self.restarts[c["name"]],
                     "state": {"running": {"startedAt": p.since}} if p.running() else {"waiting": {"reason": "CrashLoopBackOff"}}}
                    for c in self.spec.get(kind, []) for p in [self.processes[c["name"]]]]

        status = {"phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}],
                  "containerStatuses": statuses("containers"), "initContainerStatuses": statuses("initContainers")}
        if status != self.reported or is_ready(resource) != self.ready():
            values = {"PodScheduled": True, "Initialized": True, "ContainersReady": self.ready(), "Ready": self.ready()}
            conditions = [{"type": kind, "status": str(value), "lastTransitionTime": timestamp()} for kind, value in values.items()]
            self.kubelet.api.request("PATCH", f"{CORE}/pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": {**status, "conditions": conditions}})
            self.reported = status

    def source(self, volume: Any) -> Path:
        """Returns the directory of a volume, with its current files."""
        if claim := volume.get("persistentVolumeClaim"):
            return self.kubelet.claimed(claim["claimName"])
        path = self.kubelet.engine.volume(f"{self.uid}-{volume['name']}")
        files = {}
        if spec := volume.get("configMap"):
            files = {key: text.encode() for key, text in self.kubelet.config_maps.get(spec["name"], {}).get("data", {}).items()}
        elif (spec := volume.get("secret")) and not any(path.iterdir()):
            files = {key: base64.b64decode(text) for key, text in self.kubelet.api.request("GET", f"{CORE}/secrets/{spec['secretName']}")["data"].items()}
        if files and "items" in spec:
            files = {item["path"]: files[item["key"]] for item in spec["items"]}
        for name, data in files.items():
            if not (path / name).exists() or (path / name).read_bytes() != data:
                (new := path / ".new").write_bytes(data)
                new.chmod(spec["defaultMode"])
                os.chown(new, 0, self.spec["securityContext"].get("fsGroup", 0))
                new.rename(path / name)
        return path

    def arguments(self, container: Any) -> list[str]:
        """Translates a container for podman run."""
        security = self.spec["securityContext"] | container["securityContext"]
        sources = {volume["name"]: self.source(volume) for volume in self.spec.get("volumes", [])}
        mounts = [f"{sources[m['name']]}:{m['mountPath']}:{'ro' if m.get('readOnly') else 'rw'}" for m in container.get("volumeMounts", [])]
        mounts += [f"{self.kubelet.resolver}:/etc/resolv.conf:ro", *(PYTHON_MOUNTS if container["image"] == PYTHON_IMAGE else [])]
        fields = {"metadata.name": self.name}
        env = {v["name"]: fields[v["valueFrom"]["fieldRef"]["fieldPath"]] if "valueFrom" in v else v.get("value", "") for v in container.get("env", [])}
        return [
            f"--hostname={self.name}", f"--network=ns:/run/netns/{self.address}", "--no-healthcheck",
            "--image-volume=ignore",  # as a kubelet may
            f"--read-only={security.get('readOnlyRootFilesystem', False)}", "--read-only-tmpfs=false",
            *([f"--user={security['runAsUser']}:{security.get('runAsGroup', 0)}"] if "runAsUser" in security else []),
            "--cap-drop=all", "--security-opt=no-new-privileges",  # the profile requires both
            *(f"--env={name}={value}" for name, value in env.items()), *(f"--volume={mount}" for mount in mounts),
            container["image"], *container.get("command", []), *container.get("args", []),
        ]


class Kubelet:
    def __init__(self, engine: Engine, api: ControlPlane) -> None:
        self.engine, self.api = engine, api
        self.logs, self.resolver = engine.work / "pods", engine.work / "pods.resolv.conf"
        self.addresses = list(ipaddress.ip_network("10.90.0.0/22").hosts())[1:]  # none is used twice
        self.slow = ""  # the name of a pod that, from its next start, receives only 500 kB/s
        self.powered: set[str] = set()
        self.heartbeats: dict[str, float] = {}
        self.pods: dict[str, Any] = {}
        self.claims: dict[str, Any] = {}
        self.config_maps: dict[str, Any] = {}
        self.workers: dict[str, Pod] = {}
        self.stops: list[tuple[str, list[str]]] = []  # each ready pod that had to stop, and the pods that were not ready then
        self.unclean: list[str] = []  # the containers of those pods that failed to shut down
        self.logs.mkdir()
        self.resolver.write_text(f"nameserver {OUTSIDE}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n")
        self.resolver.chmod(0o644)
        run("podman", "tag", "zeoraid", PYTHON_IMAGE)
        run("ip", "link", "add", "pods", "up", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/22", "dev", "pods")
        for node in NODES:
            self.register(node)
        threading.Thread(target=self._run, daemon=True).start()

    def log(self, message: str) -> None:
        with open(self.logs / "kubelet.log", "a") as log:
            print(timestamp(), message, file=log)

    def register(self, node: str) -> None:
        labels = {"kubernetes.io/hostname": node, "topology.kubernetes.io/zone": f"zone-{NODES.index(node) % 3}"}
        self.api.create("/api/v1/nodes", {"metadata": {"name": node, "labels": labels}, "status": {"capacity": {"cpu": "2", "memory": "4Gi", "pods": "20"}}})

    def claimed(self, claim: str) -> Path:
        if claim not in (claims := self.claims):
            raise Failure(f"there is no claim {claim}")
        return self.engine.volume(claims[claim]["metadata"]["uid"])

    def _run(self) -> None:
        while True:
            try:
                pods = self.api.named(f"{CORE}/pods")  # first, so that their claims and files are known
                self.config_maps = self.api.named(f"{CORE}/configmaps")
                self._sync_nodes()
                self._sync_claims()
                self._sync_pods(pods)
                self._sync_names()
            except (Failure, OSError):
                self.log(traceback.format_exc())
            time.sleep(1)

    def _sync_nodes(self) -> None:
        nodes = self.api.named("/api/v1/nodes")
        self.powered = {name for name, node in nodes.items() if node["metadata"].get("annotations", {}).get("power") != "off"}
        for name in self.powered:
            if time.monotonic() > self.heartbeats.get(name, 0) + 6:
                self.heartbeats[name] = time.monotonic()
                self.api.request("PATCH", f"/api/v1/nodes/{name}/status", {"status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp()}]}})

    def _sync_claims(self) -> None:
        """Provides volumes that follow their pods to any node."""
        known = {claim["metadata"]["uid"] for claim in self.claims.values()}
        self.claims = self.api.named(f"{CORE}/persistentvolumeclaims")
        for name, claim in self.claims.items():
            if (uid := claim["metadata"]["uid"]) not in known:
                self.api.create("/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": {
                    "capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"],
                    "claimRef": {"namespace": NAMESPACE, "name": name, "uid": uid}, "hostPath": {"path": str(self.claimed(name))},
                }})

    def _sync_pods(self, pods: dict[str, Any]) -> None:
        self.pods = pods
        self.workers = {name: worker for name, worker in self.workers.items() if worker.is_alive()}
        for name, resource in pods.items():
            if name not in self.workers and "nodeName" in resource["spec"]:
                self.workers[name] = Pod(self, resource)
                self.workers[name].start()

    def _sync_names(self) -> None:
        """Resolves each Service to its ready endpoints, because nothing routes its own address."""
        names = {OUTSIDE: self.engine.names.setdefault(OUTSIDE, [])}
        for endpoints in self.api.named(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices").values():
            service = f"{endpoints['metadata']['labels']['kubernetes.io/service-name']}.{DOMAIN}"
            for endpoint in endpoints["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    own = [f"{endpoint['hostname']}.{service}"] if "hostname" in endpoint else []
                    names.setdefault(endpoint["addresses"][0], []).extend([service, *own])
        self.engine.names = names
