"""Runs the manual's procedures for the chart while clients commit, also with a host that is down or being refilled."""

import contextlib
import json
from collections.abc import Iterator

from engine import require, retry, run
from kubelet import NODES, is_ready
from pauses import await_commits
from release import CHART, HOSTS, Command, Release, block, follow

# The controller's own rolling update would overlook the pod with the lowest number.
VICTIM, SURVIVOR = HOSTS[:2]


def set_up(release: Release, fault: str, *flags: str, released: bool = False) -> None:
    """Provides a healthy cluster with connected clients. It keeps that of the previous scenario if it can."""
    if released or not release.logs:
        release.remove()
        release.install(*flags, released=released)
        release.connect()
    release.await_ready()
    if fault == "refill" and not release.filled:
        retry(lambda: run(*release.application, "fill", release.address, "ballast"))
        release.filled = True


def state(release: Release, backend: str) -> str:
    status = json.loads(release.hosts[SURVIVOR].execute("zeoraid", "status", "-json", statuses=[0, 1, 2]).rpartition("}")[0] + "}")
    return str(next((b["state"] for mirror in status["mirrors"] or [] for b in mirror["backends"] if b["name"] == backend), ""))


def lead(release: Release, host: str) -> None:
    if release.await_ready(len(release.hosts)) != host:
        retry(lambda: release.hosts[host].execute("zeoraid", "switchover", host))
        await_commits(release.logs)


@contextlib.contextmanager
def scenario(release: Release, title: str) -> Iterator[None]:
    """Fails if Kubernetes stops a working host while another does not work."""
    release.kubelet.stops.clear()
    release.kubelet.unclean.clear()
    with release.measured(title):
        yield
        for stopped, unready in release.kubelet.stops:
            require(not set(unready) & set(HOSTS), f"{stopped} was stopped while {unready} did not work")
        require(not release.kubelet.unclean, f"{release.kubelet.unclean} did not shut down cleanly")


@contextlib.contextmanager
def impaired(release: Release, fault: str) -> Iterator[None]:
    """Makes VICTIM the leader, and takes away its node or its volume. Kubernetes has not noticed the former when the block begins."""
    node = release.node(VICTIM)
    if fault:
        lead(release, VICTIM)
    if fault == "down":
        release.power(node, "off")
        retry(lambda: require(state(release, VICTIM) == "failed", "the loss has not been noticed"))
    elif fault == "refill":
        release.kubelet.slow = VICTIM  # the refill then outlasts the block
        release.lose_volumes(VICTIM)
        retry(lambda: require(state(release, VICTIM) == "recovering", "the refill has not begun"))
    await_commits(release.logs)
    yield
    await_commits(release.logs)
    release.power(node, "on")
    if fault == "refill":
        require(state(release, VICTIM) != "in sync", "the refill has ended too early")
        release.kubelet.slow = ""


def roll(release: Release, title: str, fault: str, commands: str) -> None:
    with scenario(release, title):
        with impaired(release, fault):
            before = {pod["metadata"]["uid"] for pod in release.pods().values()}
            command = Command(release.engine.work, commands)
            if fault:
                command.await_output(f"waiting: not ready: {VICTIM}")
        command.finish()
        release.await_ready()
        for name, pod in release.pods().items():
            require(pod["metadata"]["uid"] not in before and pod["spec"]["containers"][0]["image"] == "zeoraid", f"{name} was not replaced")


def install(release: Release, fault: str) -> None:
    release.remove()
    if fault:
        run("kubectl", "cordon", *NODES[2:-1])
    release.install()
    release.connect()
    if fault:
        retry(lambda: require(sorted(pod["status"]["phase"] for pod in release.pods().values()) == ["Pending", "Running", "Running"], "two hosts share a node"))
        retry(lambda: require(all(log.exists() for log in release.logs), "the clients have not started"))
        require(not any(map(is_ready, release.pods().values())), "the first start has not waited for all hosts")
        run("kubectl", "uncordon", *NODES[2:-1])
    with scenario(release, f"install {fault}"):
        release.await_ready()
        retry(lambda: require("3 of 3 backends in sync" in follow("kubectl exec db-zeoraid-0 -- zeoraid status"), "a backend is missing"))


def upgrade(release: Release, fault: str) -> None:
    # Helm 3 patches on the client, and Helm 4 keeps the method of the installation.
    set_up(release, fault, f"--server-side={fault != 'refill'}", released=True)
    roll(release, f"upgrade {fault}", fault, block("--reuse-values --set image="))


def restart(release: Release, fault: str) -> None:
    set_up(release, fault)
    roll(release, f"restart {fault}", fault, block("kubectl rollout restart"))


def mistake(release: Release, fault: str) -> None:
    """A value with which no host starts costs one host, and its correction brings that back."""
    set_up(release, fault)
    with scenario(release, "mistake"):
        release.upgrade(serveFlags=["-misspelled"])
        command = Command(release.engine.work, f"exec {CHART}/rollout.sh db-zeoraid --namespace site")
        retry(lambda: require(any(pod.restarts.total() for name, pod in list(release.kubelet.workers.items()) if name in HOSTS), "no host fails"))
        release.upgrade(serveFlags=[])
        command.finish()
        require(len(release.kubelet.stops) == 1, f"the stopped hosts are {release.kubelet.stops}")


def drain(release: Release, fault: str) -> None:
    """Without a fault, it drains the nodes of all hosts in a row, during a restart."""
    set_up(release, fault)
    with scenario(release, f"drain {fault}"):
        nodes = [release.node(name) for name in ([SURVIVOR] if fault else HOSTS[:3])]
        commands = " && ".join(f"{block('kubectl drain', {'NODE': node}).strip()} && kubectl uncordon {node}" for node in nodes)
        with impaired(release, fault):
            if fault:
                retry(lambda: require(not is_ready(release.pods()[VICTIM]), "Kubernetes has not noticed the loss"))
            command = Command(release.engine.work, commands if fault else f"({block('kubectl rollout restart')}) & {commands} && wait $!")
            command.await_output("disruption budget")
        command.finish()
        release.await_ready()


def resize(release: Release, fault: str) -> None:
    """With a fault, it changes between three hosts and four, where a second loss would end the quorum."""
    set_up(release, fault)
    size = 4 if fault else 5
    release.disconnect()
    release.connect(size)
    reload = block("-- zeoraid reload", {VICTIM: SURVIVOR})

    def stop_surplus_pods() -> None:
        require(len(release.pods()) == size and not release.kubelet.stops, "a member of the cluster was stopped")
        retry(lambda: require(not any(is_ready(release.pods()[name]) for name in HOSTS[3:size]), "a removed host is ready"))
        follow("--set replicas=3")
        retry(lambda: require(len(release.pods()) == 3, "the surplus pods remain"))

    def apply(impairment: contextlib.ExitStack) -> None:
        release.await_config()
        if fault == "refill":  # the reload has to wait for its end
            retry(lambda: require(state(release, VICTIM) == "recovering", "the refill has not resumed"))
            refusal = run("sh", "-c", reload, statuses=[1, 2, 3])
            require(f"recovery of {VICTIM}" in refusal, refusal)
            impairment.close()
        retry(lambda: run("sh", "-c", reload))

    with scenario(release, f"grow {fault}"):
        with contextlib.ExitStack() as impairment:
            impairment.enter_context(impaired(release, fault))
            follow("--set replicas=5", {"=5": f"={size}"})
            apply(impairment)
        release.await_ready(size)
    with scenario(release, f"shrink {fault}"):
        with contextlib.ExitStack() as impairment:
            impairment.enter_context(impaired(release, fault))
            retry(lambda: follow("-- zeoraid switchover", {VICTIM: SURVIVOR}))
            for _ in range(2):  # without the reload, the second one must not stop a pod either
                follow("--set replicas=3")
            apply(impairment)
            stop_surplus_pods()
        release.await_ready()


def loss(release: Release, fault: str) -> None:
    """A standby's node is lost and returns. Then the leader's is lost for good."""
    set_up(release, fault)
    lead(release, SURVIVOR)
    with scenario(release, "loss of a standby"):
        release.power(release.node(VICTIM), "off")
        retry(lambda: require(state(release, VICTIM) == "failed", "the loss has not been noticed"))
        await_commits(release.logs)
        release.power(release.node(VICTIM), "on")
        retry(lambda: require(release.kubelet.workers[VICTIM].ready(), "the standby has not returned"))
    with scenario(release, "loss of the leader"):
        leader = release.await_ready()
        node = release.node(leader)
        release.power(node, "off")
        follow("kubectl delete node", {"NODE": node})
        retry(lambda: require(all(pod["spec"].get("nodeName") != node for pod in release.pods().values()), "the pod has not moved"))
        release.await_ready()
    release.kubelet.register(node)
