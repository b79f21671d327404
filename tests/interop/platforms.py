#!/usr/bin/env python3
"""Runs the recipes docs/recipes/gone-from-* with the real clients: tests/interop/platforms.py LEASELOCK [PLATFORM…]

`./test platforms` installs the programs. Slurm runs real jobs. Kubernetes is an API server without nodes, so the test
sets the phases of pods. gh talks to an imitation of GitHub's API. In Slurm, it also runs `srun` under a lock, and the
script of docs/tasks/slurm.md.
"""

import contextlib
import getpass
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

RECIPES = Path(__file__).resolve().parents[2] / "docs/recipes"
LEASELOCK = Path(sys.argv[1]).resolve()
#: Seconds.
PATIENCE = 300


def wait_for(what, condition):
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.5)


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Sandbox(contextlib.ExitStack):
    """A folder with a store and a recipe, and the servers of one platform."""

    def __init__(self, platform):
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        recipe = RECIPES / f"gone-from-{platform}"
        (self.folder / recipe.name).symlink_to(recipe)
        (self.folder / "locks").mkdir()
        #: The options that the recipe's comment recommends.
        self.owner, self.dead_if = re.search(r"#   (--owner \S+) (--dead-if .*)", recipe.read_text()).groups()
        self.env = {
            "PATH": f"{LEASELOCK.parent}:{os.environ['PATH']}:/usr/sbin",
            "HOME": str(self.folder),
            "LEASELOCK_STORE": f"file://{self.folder}/locks",
        }

    def attempt(self, line, **variables):
        env = self.env | variables
        return subprocess.run(
            line, shell=True, cwd=self.folder, env=env, text=True, capture_output=True, timeout=PATIENCE, check=False
        )

    def run(self, line, **variables):
        ended = self.attempt(line, **variables)
        assert ended.returncode == 0, ended
        return ended.stdout.strip()

    def serve(self, line):
        with (self.folder / f"{line.split()[0]}.log").open("a") as log:
            server = subprocess.Popen(line.split(), cwd=self.folder, env=self.env, stdout=log, stderr=log)
        self.callback(stop, server)
        return server

    def hold(self, owner=None, **variables):
        """Acquires a new lock for a day, and returns its name."""
        lock = uuid.uuid4().hex
        self.run(f"leaselock acquire --ttl 24h {owner or self.owner} {lock}", **variables)
        return lock

    def expect(self, outcome, lock, case, **variables):
        ended = self.attempt(f"leaselock run -n {self.dead_if} {lock} -- true", **variables)
        assert ended.returncode == {"freed": 0, "busy": 75}[outcome], (case, ended)
        print(f"  {outcome:5} {case}", flush=True)

    def expect_only_the_label(self, label, *others):
        """`label` names a dead holder. Labels of other forms must free nothing."""
        for other in ("", "ada", f"my-{label}", f"{label} 2", f"{label}:2", label.rpartition(":")[0], *others):
            self.expect("busy", self.hold('--owner "$LABEL"', LABEL=other), f"the label {other!r}")
        self.expect("freed", self.hold(f"--owner {label}"), f"the label {label!r}")


def stop(server):
    server.kill()
    server.wait()


def github(box):
    #: The status of each attempt of run 17, or an HTTP error.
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
    # gh uses plain HTTP for this host.
    box.env |= {"GH_HOST": "github.localhost", "GH_TOKEN": "test", "HTTP_PROXY": f"http://127.0.0.1:{api.server_port}"}
    box.env |= {"DO_NOT_TRACK": "1", "GITHUB_REPOSITORY": "us/shop", "GITHUB_RUN_ID": "17"}
    first, second = box.hold(GITHUB_RUN_ATTEMPT="1"), box.hold(GITHUB_RUN_ATTEMPT="2")
    for status in ("queued", "in_progress", "waiting", 401, 403, 404, 500):
        attempts[1] = status
        box.expect("busy", first, f"the answer {status}")
    attempts |= {1: "completed", 2: "in_progress"}
    box.expect("freed", first, "a completed attempt")
    box.expect("busy", second, "the next attempt of that run")
    box.expect_only_the_label("github:us/shop:17:1", "github:github.localhost/us/shop:17:1")
    attempts[2] = "completed"
    api.shutdown()
    api.server_close()
    box.expect("busy", second, "an outage")


def kubernetes(box):
    client, peer, port = free_ports(3)
    etcd = f"http://127.0.0.1:{client}"
    box.serve(f"etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{peer}")
    box.run("openssl genrsa -out accounts.key 2048")
    admin, waiter = uuid.uuid4().hex, uuid.uuid4().hex
    (box.folder / "tokens").write_text(f"{admin},admin,1,system:masters\n{waiter},waiter,2\n")
    server = box.serve(
        f"""kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=.
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24
        --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=test
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    )
    box.run(f"kubectl config set-cluster test --server=https://127.0.0.1:{port} --certificate-authority=apiserver.crt")
    box.run(f"kubectl config set-credentials waiter --token={waiter}")
    box.run("kubectl config set-context test --cluster=test --user=waiter && kubectl config use-context test")
    kubectl = f"kubectl --token={admin} --namespace=shop"
    wait_for("the API server", lambda: box.attempt(f"{kubectl} get --raw /readyz").returncode == 0)
    box.run(f"{kubectl} create namespace shop && {kubectl} create serviceaccount default")

    def start(name):
        on_node = json.dumps({"spec": {"nodeName": "node"}})
        uid = box.run(f"{kubectl} run {name} --image=none --overrides='{on_node}' -o jsonpath={{.metadata.uid}}")
        return box.hold(POD_NAMESPACE="shop", POD_NAME=name, POD_UID=uid)

    deleted = start("web-0")
    box.run(f"{kubectl} delete pod web-0 --force")
    box.expect("busy", deleted, "a waiter that may not list pods")
    box.run(f"{kubectl} create role waiter --verb=list --resource=pods")
    box.run(f"{kubectl} create rolebinding waiter --role=waiter --user=waiter")
    wait_for("the role", lambda: box.attempt("kubectl --namespace=shop get pods").returncode == 0)
    box.expect("freed", deleted, "a deleted pod")
    for phase in ("Pending", "Running", "Unknown", "Succeeded", "Failed"):
        lock, patch = start(phase.lower()), json.dumps({"status": {"phase": phase}})
        box.run(f"{kubectl} patch pod {phase.lower()} --subresource=status --patch='{patch}'")
        box.expect("freed" if phase in ("Succeeded", "Failed") else "busy", lock, f"the phase {phase}")
    replaced = start("web-0")
    box.run(f"{kubectl} delete pod web-0 --wait=false")
    box.expect("busy", replaced, "a terminating pod")
    box.run(f"{kubectl} delete pod web-0 --force")
    successor = start("web-0")
    box.expect("freed", replaced, "a pod whose name has a successor")
    box.expect("busy", successor, "that successor")
    box.expect_only_the_label(f"k8s:CLUSTER:shop:web-1:{uuid.uuid4()}", f"k8s:other:shop:web-1:{uuid.uuid4()}")
    box.run(f"{kubectl} delete pod web-0 --force")
    stop(server)
    box.expect("busy", successor, "an outage")


def slurm(box):
    (control, node), folder, user = free_ports(2), box.folder, getpass.getuser()
    box.env["SLURM_CONF"] = f"{folder}/slurm.conf"
    # munged wants a socket that all users can reach.
    folder.chmod(0o755)
    box.run("mungekey --keyfile=munge.key")
    box.serve(f"munged -F --key-file=munge.key --socket={folder}/munge --pid-file=munge.pid --seed-file=munge.seed")
    wait_for("munged", (folder / "munge").exists)
    (folder / "slurm.conf").write_text(
        f"""ClusterName=shop
        SlurmctldHost=localhost(127.0.0.1)
        SlurmctldPort={control}
        SlurmdPort={node}
        CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
        SlurmUser={user}
        SlurmdUser={user}
        AuthInfo=socket={folder}/munge
        StateSaveLocation={folder}/state
        SlurmdSpoolDir={folder}/spool
        SlurmctldPidFile={folder}/slurmctld.pid
        SlurmdPidFile={folder}/slurmd.pid
        ProctrackType=proctrack/linuxproc
        SelectType=select/cons_tres
        SelectTypeParameters=CR_CPU
        SlurmdParameters=config_overrides
        NodeName=node CPUs=3 NodeHostname=localhost NodeAddr=127.0.0.1
        PartitionName=all Nodes=node Default=YES
        """
    )
    controller = box.serve("slurmctld -D")
    box.serve("slurmd -D -N node")
    wait_for("the node", lambda: box.attempt("sinfo --noheader --format=%T").stdout.strip() == "idle")

    slurm_page(box)
    slurm_under_a_lock(box)

    def start(lock):
        """A job that ends when its handle is deleted, and never releases its lock."""
        script = f"leaselock acquire --ttl 24h {box.owner} --handle {lock} {lock}; while [ -e {lock} ]; do sleep 1; done"
        job = box.run(f"sbatch --parsable --wrap '{script}'")
        wait_for("the job's lock", (folder / lock).exists)
        return job

    job = start("first")
    box.expect("busy", "first", "a running job")
    box.expect("busy", "first", "a job that a variable hides", SQUEUE_NAMES="other")
    box.run(f"scontrol suspend {job}")
    box.expect("busy", "first", "a suspended job")
    box.run(f"scontrol resume {job} && scancel {job}")
    reaches(box, job, "CANCELLED")
    box.expect("freed", "first", "a cancelled job")
    job = start("second")
    (folder / "second").unlink()
    reaches(box, job, "COMPLETED")
    box.expect("freed", "second", "a completed job")
    box.expect_only_the_label("slurm:shop:999", "slurm:other:999")
    forgotten = box.hold("--owner slurm:shop:999")
    box.run("echo PrivateData=jobs >>slurm.conf && scontrol reconfigure")
    wait_for("private jobs", lambda: re.search("PrivateData *= jobs", box.attempt("scontrol show config").stdout))
    box.expect("busy", forgotten, "a cluster that hides jobs")
    stop(controller)
    box.expect("busy", forgotten, "an outage")


def reaches(box, job, state):
    wait_for(f"job {job} to be {state}", lambda: box.run(f"squeue --jobs={job} --states=all --noheader --format=%T") == state)


def slurm_page(box):
    page = (RECIPES.parent / "tasks/slurm.md").read_text()
    (box.folder / "workers").write_text(re.search(r"```sh\n(.*?)```", page, re.DOTALL)[1])
    (box.folder / "list").write_text("a\nb\nc\nd\ne\n")
    (box.folder / "simulate").write_text(
        """#!/bin/sh
        trap 'exit 143' TERM
        echo $1 >item.$SLURM_ARRAY_TASK_ID
        until [ -e go.$SLURM_ARRAY_TASK_ID ]; do sleep 1; done
        echo $1 $LEASELOCK_ATTEMPT >>finished
        """
    )
    array = box.run("chmod +x simulate && sbatch --parsable workers")
    wait_for("an item for each worker", lambda: len(list(box.folder.glob("item.*"))) == 3)

    box.run("touch go.1 go.2")
    reaches(box, f"{array}_2", "COMPLETED")
    reaches(box, f"{array}_1", "RUNNING")
    print("  an idle worker leaves without a failure, and the first one stays", flush=True)

    # A preemption requeues the job in the same way.
    box.run(f"scontrol requeuehold {array}_3")
    reaches(box, f"{array}_1", "COMPLETED")
    stopped = box.run("cat item.3")
    finished = box.run("sort finished").splitlines()
    assert finished == [f"{item} {2 if item == stopped else 1}" for item in "abcde"], finished
    print("  the item of a requeued worker is taken over, as its second attempt", flush=True)
    box.run(f"scancel {array}")


def slurm_under_a_lock(box):
    """Slurm's daemon starts the tasks, so pausing their client would leave them at work."""
    (box.folder / "task").write_text("#!/bin/sh\necho $$ >pid.new; mv pid.new pid\nwhile [ -e pid ]; do sleep 1; done\n")
    (box.folder / "script").write_text("srun sh task\nexit $?\n")
    pid, log = box.folder / "pid", box.folder / "leaselock.log"

    for command in ("srun sh task", "sh script"):
        holder = box.serve(f"leaselock run train -- {command}")
        wait_for("the task", pid.exists)
        holder.send_signal(signal.SIGSTOP)
        box.run(f"leaselock run train -- test ! -e /proc/{int(pid.read_text())}")
        holder.send_signal(signal.SIGCONT)
        assert holder.wait(PATIENCE) == 120
        pid.unlink()
        print(f"  the task of `{command}` ends before the next holder", flush=True)
    assert log.read_text().count("srun starts processes through a service") == 2

    holder = box.serve("leaselock run train -- sbatch --wait task")
    wait_for("the job and its warning", lambda: pid.exists() and "sbatch starts processes through" in log.read_text())
    pid.unlink()
    assert holder.wait(PATIENCE) == 0


PLATFORMS = {test.__name__: test for test in (github, kubernetes, slurm)}
for name in sys.argv[2:] or PLATFORMS:
    print(name, flush=True)
    with Sandbox(name) as sandbox:
        try:
            PLATFORMS[name](sandbox)
        except BaseException:
            for path in [*sandbox.folder.glob("*.log"), *sandbox.folder.glob("*.out")]:
                print(f"-- {path.name}", *path.read_text().splitlines()[-20:], sep="\n")
            raise
