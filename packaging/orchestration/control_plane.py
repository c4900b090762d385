"""Runs Kubernetes' API server, controller manager and scheduler on loopback."""

import http.client
import json
import os
import secrets
import shutil
import ssl
import threading
from pathlib import Path
from typing import Any

from engine import OUTSIDE, Engine, require, retry, run

NAMESPACE = "site"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = ("statefulset,deployment,replicaset,serviceaccount,disruption,endpointslice,garbagecollector,podgc,"
               "nodelifecycle,taint-eviction-controller,persistentvolume-binder,pvc-protection")

# exec and logs need a kubelet's server, so podman takes them. Kubelet names the containers and the files.
KUBECTL = """#!/bin/sh
divert() {
	verb= pod= container=zeoraid
	while [ $# != 0 ] && [ "$1" != -- ]; do
		case $1 in
		-c) shift; container=$1 ;;
		-n | --namespace | --tail) shift ;;
		-*) ;;
		*) if [ -z "$verb" ]; then verb=$1; else pod=${1#pod/}; fi ;;
		esac
		shift
	done
	case $verb in
	exec) shift; exec podman exec "$pod.$container" "$@" ;;
	logs) exec cat "$HOME/pods/$pod.$container.log" ;;
	esac
}
divert "$@"
exec PROGRAM "$@"
"""


class ControlPlane:
    """Points kubectl and helm at a namespace that enforces the restricted Pod Security profile."""

    def __init__(self, engine: Engine) -> None:
        self.token, self.lock = secrets.token_hex(16), threading.Lock()
        self._start(engine)
        trust = ssl.create_default_context(cafile=engine.work / "pki/apiserver.crt")
        self.connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=trust, timeout=60)
        self.create("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        retry(lambda: self.request("GET", f"{CORE}/serviceaccounts/default"))
        refusal = run("kubectl", "run", "plain", "--image=zeoraid", "--dry-run=server", statuses=[1])
        require("violates PodSecurity" in refusal, f"the profile is not in force: {refusal}")
        self._define_operator_kinds()
        wrapper = engine.work / "wrappers/kubectl"
        wrapper.parent.mkdir()
        wrapper.write_text(KUBECTL.replace("PROGRAM", str(shutil.which("kubectl"))))
        wrapper.chmod(0o755)
        os.environ["PATH"] = f"{wrapper.parent}:{os.environ['PATH']}"

    def _start(self, engine: Engine) -> None:
        work, server, store = engine.work, "https://127.0.0.1:6443", "http://127.0.0.1:2379"
        key = work / "accounts.key"
        run("openssl", "genrsa", "-out", key, "2048")
        (work / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        os.environ["KUBECONFIG"] = str(work / "kubeconfig")
        Path(os.environ["KUBECONFIG"]).write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": str(work / "pki/apiserver.crt")}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": NAMESPACE}}],
        }))
        engine.spawn("etcd", os.environ["RAIDSTORAGE_ETCD"], "--data-dir=/run/etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}",
                     "--listen-peer-urls=http://127.0.0.1:2380")
        engine.spawn("apiserver", "kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--advertise-address={OUTSIDE}", f"--cert-dir={work}/pki",
                     f"--token-auth-file={work}/tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24",
                     f"--service-account-issuer={server}", f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}")
        retry(lambda: run("kubectl", "get", "--raw", "/readyz"))
        common = f"--kubeconfig={work}/kubeconfig", "--secure-port=0", "--leader-elect=false"
        engine.spawn("controllers", "kube-controller-manager", *common, f"--controllers={CONTROLLERS}", "--node-monitor-grace-period=20s", "--pvclaimbinder-sync-period=2s")
        engine.spawn("scheduler", "kube-scheduler", *common)

    def _define_operator_kinds(self) -> None:
        """Lets the API server store the resources of the Prometheus Operator, without their schemas."""
        for kind in "PodMonitor", "PrometheusRule":
            plural, schema = kind.lower() + "s", {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
            self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
                "metadata": {"name": f"{plural}.monitoring.coreos.com"},
                "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                         "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
            })
        retry(lambda: run("kubectl", "get", "podmonitors,prometheusrules"))

    def request(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        with self.lock:
            try:
                self.connection.request(method, path, None if body is None else json.dumps(body), headers)
                response = self.connection.getresponse()
                text = response.read().decode()
            except OSError:
                self.connection.close()
                raise
        require(response.status < 300, f"{method} {path}: {text}")
        return json.loads(text)

    def create(self, path: str, body: object) -> None:
        self.request("POST", path, body)

    def named(self, path: str) -> dict[str, Any]:
        """Returns the objects of a collection by name."""
        return {item["metadata"]["name"]: item for item in self.request("GET", path)["items"]}
