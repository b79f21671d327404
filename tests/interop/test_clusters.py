"""Tests the docs/recipes/gone-from-* recipes with each platform's real client.

- Slurm runs real jobs. We also run `srun` under a lock, and docs/recipes/slurm-workers.
- Kubernetes is an API server with no nodes, so the test sets pod phases itself.
- gh talks to a fake GitHub API.

`./test clusters` installs the programs.
"""

import contextlib
import getpass
import json
import re
import signal
import socket
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from checks import ROOT, expect, wait_for
from host import Host


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Platform(Host):
    """A host that has one platform's recipe installed, and also runs that platform's servers."""

    def __init__(self, site, name):
        super().__init__(site, name)
        recipe = ROOT / f"docs/recipes/gone-from-{name}"
        (self.folder / recipe.name).symlink_to(recipe)
        #: The options recommended in the recipe's comment.
        self.owner, self.dead_if = re.search(r"#   (--owner \S+) (--dead-if .*)", recipe.read_text()).groups()
        self.env["PATH"] += ":/usr/sbin"

    def attempt(self, line, **variables):
        """Runs a shell command to completion, and returns its job."""
        job = self.start("sh", "-c", line, **variables)
        job.code()
        return job

    def shell(self, line, **variables):
        return self.run("sh", "-c", line, **variables).strip()

    def serve(self, line):
        return self.start(*line.split())

    def hold(self, owner=None, **variables):
        """Acquires a new lock for 24 hours, and returns its name."""
        lock = uuid.uuid4().hex
        self.shell(f"leaselock acquire --ttl 24h {owner or self.owner} {lock}", **variables)
        return lock

    def expect(self, outcome, lock, case, **variables):
        ended = self.attempt(f"leaselock run -n {self.dead_if} {lock} -- true", **variables)
        expect(ended.returncode, {"freed": 0, "busy": 75}[outcome], f"the exit code of a waiter, for {case}")

    def expect_only_the_label(self, label, *others):
        """Checks that `label`, which names a dead holder, frees the lock, and that labels in other formats don't."""
        for other in ("", "ada", f"my-{label}", f"{label} 2", f"{label}:2", label.rpartition(":")[0], *others):
            self.expect("busy", self.hold('--owner "$LABEL"', LABEL=other), f"the label {other!r}")
        self.expect("freed", self.hold(f"--owner {label}"), f"the label {label!r}")


def stop(server):
    server.kill()
    server.wait()


def test_github(site):
    host = Platform(site, "github")
    #: Maps each attempt of run 17 to its status, or to an HTTP error code.
    attempts = {}

    class Api(BaseHTTPRequestHandler):
        def do_GET(self):
            run = re.search(r"/repos/us/shop/actions/runs/17(?:/attempts/(\d+))?(\?|$)", self.path)
            status = attempts[int(run[1] or max(attempts))] if run else 200 if "/workflows/" in self.path else 404
            self.send_response(status if isinstance(status, int) else 200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({"id": 17, "workflow_id": 17, "status": str(status)}).encode())

        def log_message(self, *_):
            pass

    api = ThreadingHTTPServer(("127.0.0.1", 0), Api)
    threading.Thread(target=api.serve_forever, daemon=True).start()
    # gh uses plain HTTP for this hostname.
    host.env |= {"GH_HOST": "github.localhost", "GH_TOKEN": "test", "HTTP_PROXY": f"http://127.0.0.1:{api.server_port}"}
    host.env |= {"DO_NOT_TRACK": "1", "GITHUB_REPOSITORY": "us/shop", "GITHUB_RUN_ID": "17"}
    first, second = host.hold(GITHUB_RUN_ATTEMPT="1"), host.hold(GITHUB_RUN_ATTEMPT="2")
    for status in ("queued", "in_progress", "waiting", 401, 403, 404, 500):
        attempts[1] = status
        host.expect("busy", first, f"the answer {status}")
    attempts |= {1: "completed", 2: "in_progress"}
    host.expect("freed", first, "a completed attempt")
    host.expect("busy", second, "the next attempt of that run")
    host.expect_only_the_label("github:us/shop:17:1", "github:github.localhost/us/shop:17:1")
    attempts[2] = "completed"
    api.shutdown()
    api.server_close()
    host.expect("busy", second, "an outage")


def test_kubernetes(site):
    host = Platform(site, "kubernetes")
    client, peer, port = free_ports(3)
    etcd = f"http://127.0.0.1:{client}"
    host.serve(
        f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{peer}"
    )
    host.shell("openssl genrsa -out accounts.key 2048")
    admin, waiter = uuid.uuid4().hex, uuid.uuid4().hex
    (host.folder / "tokens").write_text(f"{admin},admin,1,system:masters\n{waiter},waiter,2\n")
    server = host.serve(
        f"""kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=.
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24
        --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=test
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    )
    host.shell(
        f"kubectl config set-cluster test --server=https://127.0.0.1:{port} --certificate-authority=apiserver.crt"
    )
    host.shell(f"kubectl config set-credentials waiter --token={waiter}")
    host.shell("kubectl config set-context test --cluster=test --user=waiter && kubectl config use-context test")
    kubectl = f"kubectl --token={admin} --namespace=shop"
    wait_for("the API server", lambda: host.attempt(f"{kubectl} get --raw /readyz").returncode == 0, every=0.5)
    host.shell(f"{kubectl} create namespace shop && {kubectl} create serviceaccount default")

    def start(name):
        on_node = json.dumps({"spec": {"nodeName": "node"}})
        uid = host.shell(f"{kubectl} run {name} --image=none --overrides='{on_node}' -o jsonpath={{.metadata.uid}}")
        return host.hold(POD_NAMESPACE="shop", POD_NAME=name, POD_UID=uid)

    def enters(phase, name):
        patch = json.dumps({"status": {"phase": phase}})
        host.shell(f"{kubectl} patch pod {name} --subresource=status --patch='{patch}'")

    failed = start("job-0")
    enters("Failed", "job-0")
    host.expect("busy", failed, "a waiter that may not get pods")
    host.shell(f"{kubectl} create role waiter --verb=get --resource=pods")
    host.shell(f"{kubectl} create rolebinding waiter --role=waiter --user=waiter")
    wait_for("the role", lambda: host.attempt("kubectl --namespace=shop get pod job-0").returncode == 0, every=0.5)
    for phase in ("Pending", "Running", "Unknown", "Succeeded", "Failed"):
        lock = start(phase.lower())
        enters(phase, phase.lower())
        host.expect("freed" if phase in ("Succeeded", "Failed") else "busy", lock, f"the phase {phase}")

    # These holders run in another cluster that uses the same manifests, so this cluster has never seen their UIDs.
    for name, case in [("web-1", "is not found"), ("job-0", "has the name of a failed one")]:
        elsewhere = host.hold(POD_NAMESPACE="shop", POD_NAME=name, POD_UID=str(uuid.uuid4()))
        host.expect("busy", elsewhere, f"a pod of another cluster that {case}")

    deleted = start("web-0")
    host.shell(f"{kubectl} delete pod web-0 --wait=false")
    host.expect("busy", deleted, "a terminating pod")
    host.shell(f"{kubectl} delete pod web-0 --force")
    host.expect("busy", deleted, "a pod that was deleted by force")

    uid = host.shell(f"{kubectl} get pod job-0 -o jsonpath={{.metadata.uid}}")
    host.expect_only_the_label(f"k8s:shop:job-0:{uid}", f"k8s:other:job-0:{uid}")
    stop(server)
    host.expect("busy", failed, "an outage")


def start_accounting(host):
    """Starts slurmdbd, which lets one cluster reach another. Returns the settings a cluster needs to use it."""
    (database, port), folder, user = free_ports(2), host.folder, getpass.getuser()
    (folder / "database").mkdir()
    server = host.serve(
        f"""mariadbd --no-defaults --skip-grant-tables --user={user} --bind-address=127.0.0.1 --port={database}
        --datadir={folder}/database --tmpdir={folder} --socket={folder}/database/socket"""
    )
    server.runs_until("its start", lambda: "ready for connections" in server.output())
    (folder / "slurmdbd.conf").touch(0o600)
    (folder / "slurmdbd.conf").write_text(
        f"""DbdHost=localhost
        DbdAddr=127.0.0.1
        DbdPort={port}
        CommunicationParameters=NoInAddrAny
        SlurmUser={user}
        AuthInfo=socket={folder}/munge
        PidFile={folder}/slurmdbd.pid
        StorageType=accounting_storage/mysql
        StorageHost=127.0.0.1
        StoragePort={database}
        """
    )
    daemon = host.serve("slurmdbd -D")
    daemon.runs_until("its start", lambda: re.search("slurmdbd version .* started", daemon.output()))
    return f"""AccountingStorageType=accounting_storage/slurmdbd
        AccountingStorageHost=127.0.0.1
        AccountingStoragePort={port}
        AccountingStoragePass={folder}/munge"""


def start_controller(host, cluster, accounting):
    """Starts slurmctld for a single-node cluster, and writes the cluster's settings to CLUSTER.conf."""
    (control, node), folder, user = free_ports(2), host.folder, getpass.getuser()
    (folder / f"{cluster}.conf").write_text(
        f"""ClusterName={cluster}
        SlurmctldHost=localhost(127.0.0.1)
        SlurmctldPort={control}
        SlurmdPort={node}
        CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
        SlurmUser={user}
        SlurmdUser={user}
        AuthInfo=socket={folder}/munge
        {accounting}
        StateSaveLocation={folder}/{cluster}.state
        SlurmdSpoolDir={folder}/spool
        SlurmctldPidFile={folder}/{cluster}.pid
        SlurmdPidFile={folder}/slurmd.pid
        ProctrackType=proctrack/linuxproc
        SelectType=select/cons_tres
        SelectTypeParameters=CR_CPU
        SlurmdParameters=config_overrides
        NodeName=node CPUs=3 NodeHostname=localhost NodeAddr=127.0.0.1
        PartitionName=all Nodes=node Default=YES
        """
    )
    controller = host.serve(f"slurmctld -D -f {folder}/{cluster}.conf")
    wait_for(f"the cluster {cluster}", lambda: host.attempt(f"squeue --clusters={cluster}").returncode == 0, every=0.5)
    return controller


def test_slurm(site):
    host = Platform(site, "slurm")
    folder = host.folder
    host.env["SLURM_CONF"] = f"{folder}/shop.conf"
    # munged requires its socket to be reachable by all users.
    site.folder.chmod(0o755)
    folder.chmod(0o755)
    host.shell("mungekey --keyfile=munge.key")
    host.serve(f"munged -F --key-file=munge.key --socket={folder}/munge --pid-file=munge.pid --seed-file=munge.seed")
    wait_for("munged", (folder / "munge").exists)
    accounting = start_accounting(host)
    controller = start_controller(host, "shop", accounting)
    start_controller(host, "other", accounting)
    host.serve("slurmd -D -N node")
    wait_for("the node", lambda: host.attempt("sinfo --noheader --format=%T").printed().strip() == "idle", every=0.5)

    slurm_workers(host)
    slurm_under_a_lock(host)

    def start(lock):
        """Submits a job that runs until its handle file is deleted, and never releases its lock."""
        script = (
            f"leaselock acquire --ttl 24h {host.owner} --handle {lock} {lock}; while [ -e {lock} ]; do sleep 1; done"
        )
        job = host.shell(f"sbatch --parsable --wrap '{script}'")
        wait_for("the job's lock", (folder / lock).exists)
        return job

    # Simulates a login node in the other cluster that has our cluster selected.
    from_afar = {"SLURM_CONF": f"{folder}/other.conf", "SLURM_CLUSTERS": "shop"}
    job = start("first")
    host.expect("busy", "first", "a running job")
    host.expect("busy", "first", "a running job, seen from another cluster", **from_afar)
    host.expect("busy", "first", "a job that a variable hides", SQUEUE_NAMES="other")
    host.shell(f"scontrol suspend {job}")
    host.expect("busy", "first", "a suspended job")
    host.shell(f"scontrol resume {job} && scancel {job}")
    reaches(host, job, "CANCELLED")
    host.expect("freed", "first", "a cancelled job")
    job = start("second")
    (folder / "second").unlink()
    reaches(host, job, "COMPLETED")
    host.expect("freed", "second", "a completed job, seen from another cluster", **from_afar)
    host.expect_only_the_label(f"slurm:shop:{job}", f"slurm:other:{job}", "slurm:shop:999")
    ended = host.hold(f"--owner slurm:shop:{job}")
    stop(controller)
    host.expect("busy", ended, "an outage")


def reaches(host, job, state):
    wait_for(
        f"job {job} to be {state}",
        lambda: host.shell(f"squeue --jobs={job} --states=all --noheader --format=%T") == state,
        every=0.5,
    )


def slurm_workers(host):
    (host.folder / "workers").write_text((ROOT / "docs/recipes/slurm-workers").read_text())
    (host.folder / "list").write_text("a\nb\nc\nd\ne\n")
    (host.folder / "simulate").write_text(
        """#!/bin/sh
        trap 'exit 143' TERM
        echo $1 >item.$SLURM_ARRAY_TASK_ID
        until [ -e go.$SLURM_ARRAY_TASK_ID ]; do sleep 1; done
        echo $1 $LEASELOCK_ATTEMPT >>finished
        """
    )
    host.shell("chmod +x simulate")

    # The script must fail without a store. Otherwise workers on different nodes would each run the whole list.
    reaches(host, host.shell("env -u LEASELOCK_STORE sbatch --parsable --array=1 workers"), "FAILED")

    array = host.shell("sbatch --parsable workers")
    wait_for("an item for each worker", lambda: len(list(host.folder.glob("item.*"))) == 3)

    # An idle worker exits successfully, but the first worker keeps running.
    host.shell("touch go.1 go.2")
    reaches(host, f"{array}_2", "COMPLETED")
    reaches(host, f"{array}_1", "RUNNING")

    # A requeued worker's item is taken over and runs as attempt 2. Preemption requeues a job in the same way.
    host.shell(f"scontrol requeuehold {array}_3")
    reaches(host, f"{array}_1", "COMPLETED")
    stopped = host.shell("cat item.3")
    finished = host.shell("sort finished").splitlines()
    assert finished == [f"{item} {2 if item == stopped else 1}" for item in "abcde"], finished
    host.shell(f"scancel {array}")


def slurm_under_a_lock(host):
    """Tasks are started by Slurm's daemon, so merely pausing the client would leave them running."""
    (host.folder / "task").write_text(
        "#!/bin/sh\necho $$ >pid.new; mv pid.new pid\nwhile [ -e pid ]; do sleep 1; done\n"
    )
    (host.folder / "script").write_text("srun sh task\nexit $?\n")
    pid = host.folder / "pid"

    for command in ("srun sh task", "sh script"):
        holder = host.serve(f"leaselock run train -- {command}")
        wait_for("the task", pid.exists)
        holder.send_signal(signal.SIGSTOP)
        host.shell(f"leaselock run train -- test ! -e /proc/{int(pid.read_text())}")
        holder.send_signal(signal.SIGCONT)
        assert holder.code() == 120
        pid.unlink()
        assert holder.output().count("srun starts processes through a service") == 1

    holder = host.serve("leaselock run train -- sbatch --wait task")
    wait_for("the job and its warning", lambda: pid.exists() and "sbatch starts processes through" in holder.output())
    pid.unlink()
    assert holder.code() == 0
