"""Runs the manual's procedures for the chart while clients commit, also with a host that is down or being refilled."""

import contextlib
import json
from collections.abc import Callable, Iterator

from control_plane import NAMESPACE
from engine import PROJECT, TIMEOUT, require, retry, run
from kubelet import NODES, is_ready
from pauses import await_commits, measured
from release import CHART, HOSTS, RELEASED_IMAGE, Command, Release, block, follow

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
    """Makes VICTIM the leader, and takes away its node or its volume. The block begins when Kubernetes has noticed that."""
    node = release.node(VICTIM)
    if fault:
        lead(release, VICTIM)
    if fault == "down":
        release.power(node, "off")
        retry(lambda: require(state(release, VICTIM) == "failed", "the loss has not been noticed"))
        retry(lambda: require(not is_ready(release.pods()[VICTIM]), "Kubernetes has not noticed the loss"))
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


def roll(release: Release, title: str, fault: str, commands: str, image: str = "zeoraid", prepare: Callable[[], None] = lambda: None) -> None:
    """Runs commands that must replace all pods, and that must wait as long as the fault lasts."""
    with scenario(release, title):
        with impaired(release, fault):
            before = {pod["metadata"]["uid"] for pod in release.pods().values()}
            prepare()
            refusals = release.refusals()
            command = Command(release.engine.work, commands)
            if fault:
                retry(lambda: require(release.refusals() > refusals or release.kubelet.stops, f"the update has not begun: {command.log.read_text()}"))
                require(not release.kubelet.stops, f"the update has not waited: {release.kubelet.stops}")
        command.finish()
        for name, pod in release.pods().items():
            require(pod["metadata"]["uid"] not in before and pod["spec"]["containers"][0]["image"] == image, f"{name} was not replaced")
        release.await_ready()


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
    commands = block("--reuse-values --set image=")

    def install_policies() -> None:
        if fault:
            notes = run("sh", "-c", commands.partition("&&")[0], cwd=PROJECT)
            require("REPEAT THIS UPGRADE" in notes, notes)
            release.await_policies()

    roll(release, f"upgrade {fault}", fault, commands, prepare=install_policies)


def rollback(release: Release, fault: str) -> None:
    """The policies also cover the return to a revision that has none."""
    set_up(release, fault, released=True)
    roll(release, "upgrade with --wait", "", f"helm upgrade db {CHART} --reuse-values --set image=zeoraid,admissionPolicies=true --wait")
    roll(release, f"rollback {fault}", fault, "helm rollback db 1 --wait", image=RELEASED_IMAGE)
    release.remove()


def tenant(release: Release, fault: str) -> None:
    """The installer has only the rights of the role edit, and an administrator adds the policies."""
    release.remove()
    for role in "view", "edit":
        run("kubectl", "create", "rolebinding", role, f"--clusterrole=system:aggregate-to-{role}", "--user=tenant")
    refusal = run("helm", "install", "db", CHART, "--kube-as-user=tenant", "--set=image=zeoraid,existingSecret=db,admissionPolicies=true", statuses=[1])
    require("set admissionPolicies=false" in refusal and not release.pods(), refusal)
    follow("--show-only", {"NAMESPACE": NAMESPACE})
    follow("helm install", {"admissionPolicies=true,storage=50Gi": "storage=50Gi --kube-as-user=tenant"})  # the command of 0.6.0
    release.connect()
    release.await_ready()
    values = "image=zeoraid,existingSecret=db,storage=50Gi,podAnnotations.changed=yes"
    commands = f"helm template db {CHART} --set={values} | kubectl apply --as=tenant -f - && kubectl rollout status statefulset db-zeoraid"
    roll(release, f"template and apply {fault}", fault, commands)
    release.remove()


def restart(release: Release, fault: str) -> None:
    set_up(release, fault)
    roll(release, f"restart {fault}", fault, block("kubectl rollout restart"))


def unnoticed(release: Release, fault: str) -> None:
    """A restart begins before Kubernetes has noticed the loss of a node. The site resumes without that node."""
    set_up(release, fault)
    lead(release, SURVIVOR)
    node, last = release.node(VICTIM), release.kubelet.workers[HOSTS[2]]
    with measured("restart just after a loss", release.logs, lambda: release.address, limit=TIMEOUT):
        release.power(node, "off")
        command = Command(release.engine.work, block("kubectl rollout restart"))
        retry(lambda: require(not last.is_alive(), "the update has not begun"))
        await_commits(release.logs)
        release.power(node, "on")
        command.finish()


def mistake(release: Release, fault: str) -> None:
    """An image that does not exist costs one host, and Helm's automatic rollback brings that back."""
    set_up(release, fault)
    with scenario(release, "mistake"):
        run("helm", "upgrade", "db", CHART, "--reuse-values", "--set=image=misspelled", "--rollback-on-failure", "--timeout=40s", statuses=[1])
        release.await_ready()
        require(len(release.kubelet.stops) == 1, f"the stopped hosts are {release.kubelet.stops}")


def drain(release: Release, fault: str) -> None:
    """Without a fault, it drains the nodes of all hosts in a row, during a restart."""
    set_up(release, fault)
    with scenario(release, f"drain {fault}"):
        nodes = [release.node(name) for name in ([SURVIVOR] if fault else HOSTS[:3])]
        commands = " && ".join(f"{block('kubectl drain', {'NODE': node}).strip()} && kubectl uncordon {node}" for node in nodes)
        restart = None if fault else Command(release.engine.work, block("kubectl rollout restart"), "restart")
        if restart:  # nothing orders two stops in the same instant, as the manual says
            retry(lambda: require(release.kubelet.stops, "the restart has stopped no host"))
        with impaired(release, fault):
            command = Command(release.engine.work, commands)
            command.await_output("disruption budget")
        command.finish()
        if restart:
            restart.finish()
        release.await_ready()


def budget(release: Release, fault: str) -> None:
    """A drain may evict an unready pod, unless the quorum depends on it."""
    set_up(release, fault)

    def evict(status: int) -> str:
        return run("sh", "-c", block("kubectl drain", {"NODE": f"{release.node(VICTIM)} --dry-run=server --timeout=4s"}), statuses=[status])

    with impaired(release, fault):
        retry(lambda: evict(0))
        node = release.node(HOSTS[2])
        release.power(node, "off")
        retry(lambda: require(not is_ready(release.pods()[HOSTS[2]]), "Kubernetes has not noticed the loss"))
        retry(lambda: require("disruption budget" in evict(1), "the drain has failed for another reason"))
        release.power(node, "on")
        retry(lambda: require(state(release, VICTIM) == "recovering", "the refill has not resumed"))
    release.remove()


def resize(release: Release, fault: str) -> None:
    """With a fault, it changes between three hosts and four, where a second loss would end the quorum."""
    set_up(release, fault)
    size = 4 if fault else 5
    release.disconnect()
    release.connect(size)
    reload = block("-- zeoraid reload", {VICTIM: SURVIVOR})

    def lower_replicas() -> None:
        # A slow switchover leaves pods unready, and the policies protect only ready ones.
        retry(lambda: require(all(is_ready(release.pods()[name]) for name in HOSTS[3:size]), "the surplus pods are not ready"))
        refusals = release.refusals()
        follow("--set replicas=3")
        retry(lambda: require(release.refusals() > refusals, "the surplus pods are not protected"))
        refusal = run("sh", "-c", block("kubectl drain", {"NODE": f"{release.node(SURVIVOR)} --dry-run=server"}), statuses=[1])
        require("zeoraid reload" in refusal, refusal)
        require(len(release.pods()) == size and not release.kubelet.stops, "a member of the cluster was stopped")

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
            lower_replicas()
            apply(impairment)
            retry(lambda: require(len(release.pods()) == 3, "the surplus pods remain"))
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
