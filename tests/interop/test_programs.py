"""Runs the recipes of docs/tasks/programs.md in the real programs.

`./test programs` installs them, and starts MinIO.
The recipes keep their TTLs, so the tests wait side by side.
"""

import contextlib
import json
import os
import re
import signal
import sqlite3
import sys
import threading
import time
import uuid
from datetime import datetime

import psutil
from markdown_blocks import blocks_tested_by

from checks import ROOT, expect, lines, wait_for
from host import Job, lives
from two_hosts import ENDPOINT, Postgres, TwoHosts

RECIPES = ROOT / "docs/recipes"
PAGE = (ROOT / "docs/tasks/programs.md").read_text()
DELETE_WORKSPACE, PRUNE, MIGRATE = (block.code.split() for block in blocks_tested_by(__file__, "tasks/programs.md"))


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


class Program(TwoHosts):
    """Each subclass has a program, the lock of its recipe, and these methods:

    prepare()                 creates what the recipe needs
    begin(*wrapper)           starts endless work on the first host, and returns its job in the middle of it
    follow()                  starts the recipe on the second host
    verify(job, is_orderly)   checks the data after that job; is_orderly: the first host could clean up
    """

    def leave_an_expired_lease(self):
        self.first.run("leaselock", "acquire", "--ttl", "10s", self.lock)

    def change_hosts(self, interrupt, ended, wrapper=(), is_orderly=True):
        """Interrupts the first host while the second one waits. Their programs must never run together."""
        job = self.begin(*wrapper)
        programs = [process for process in self.first.processes() if self.is_program(process)]
        assert programs, f"{self.program} does not run"
        token = int(programs[0].environ()["LEASELOCK_HELD"].split()[0].split("=")[1])
        waiter = self.follow()
        waiter.runs_until("its wait", lambda: "held by" in waiter.output())
        assert any(map(lives, programs)), "the work ended before the interruption"
        sightings = [time.time()]

        def has_ended():
            sightings.append(time.time())
            return not any(map(lives, programs))

        interrupt(job)
        wait_for(f"the end of {self.program}", has_ended)
        code = job.code()
        self.verify(waiter, is_orderly)
        history = json.loads(self.first.run("leaselock", "-q", "history", "--json", self.lock))["history"]
        former, successor, *_ = [hold for hold in history if hold["token"] >= token]
        expect(former["ended"], ended, "the end of the first hold")
        overlap = sightings[-2] - datetime.fromisoformat(successor["from"]).timestamp()
        assert overlap < 0, f"{self.program} ran for {overlap:.1f} s beside the next holder"
        return code

    def is_program(self, process):
        with contextlib.suppress(psutil.NoSuchProcess):
            return process.name() == self.program
        return False

    def test_crash_of_leaselock(self):
        self.change_hosts(Job.kill, "expired")

    def test_takeover_from_a_dead_host(self):
        self.change_hosts(lambda _: self.first.die(), "expired", is_orderly=False)

    def test_break(self):
        code = self.change_hosts(lambda _: self.second.start("leaselock", "break", "--force", self.lock), "broken")
        expect(code, 120, "the exit code of the former holder")

    def test_timeout(self):
        # ALRM is the timer of `timeout`.
        code = self.change_hosts(lambda job: job.send_signal(signal.SIGALRM), "interrupted", wrapper=("timeout", "1h"))
        expect(code, 124, "the exit code of timeout")

    def test_unfinished_work_is_no_success(self):
        job = self.begin()
        job.terminate()
        assert job.code() != 0, "the recipe exits with 0 in the middle of its work"


CONFIGURATION = """
terraform {
  backend "s3" {
    key                         = "state"
    use_lockfile                = true
    use_path_style              = true
    skip_credentials_validation = true
    skip_requesting_account_id  = true
    skip_metadata_api_check     = true
  }
}
resource "terraform_data" "server" {
  provisioner "local-exec" { command = "basename $HOME >>../servers" }
}
resource "terraform_data" "slow" {
  depends_on = [terraform_data.server]
  provisioner "local-exec" { command = "touch busy; while [ -e slow ]; do sleep 1; done" }
}
"""


class SlowDeletion:
    """Holds the deletion of a state back until `may_pass` is set."""

    def __init__(self):
        self.has_arrived, self.may_pass = threading.Event(), threading.Event()

    def hold_up(self, data):
        if re.match(rb"DELETE \S*/state[? ]", data):
            self.has_arrived.set()
            self.may_pass.wait()


class TestTerraform(Program):
    program, lock, recipe = "terraform", "terraform/default", RECIPES / "terraform-apply"

    def prepare(self):
        self.export(TERRAFORM=self.program, AWS_ENDPOINT_URL_S3=ENDPOINT, CHECKPOINT_DISABLE="1")
        for host in self.hosts:
            (host.folder / "main.tf").write_text(CONFIGURATION)
            host.run(self.program, "init", f"-backend-config=bucket={self.bucket}")
            host.run(self.program, "plan", "-out=plan")
        (self.first.folder / "slow").touch()

    def begin(self, *wrapper):
        return self.apply_slowly(*wrapper, self.recipe)

    def apply_slowly(self, *command):
        return self.first.start(*command, "plan").runs_until("the slow resource", (self.first.folder / "busy").exists)

    def follow(self):
        return self.second.start(self.recipe, "-lock-timeout=1s", "plan")

    def verify(self, job, is_orderly):
        code = job.code()
        expect(lines(self.folder / "servers"), ["first"], "the hosts that created the server")
        assert not any("Two interrupts" in earlier.output() for earlier in self.first.jobs), "two interrupts"
        refusal = "Saved plan is stale" if is_orderly else "Error acquiring the state lock"
        expect((code, refusal in job.output()), (1, True), refusal)
        if is_orderly:
            self.second.run(self.program, "plan", "-out=plan")
            self.second.run(self.recipe, "plan")
            expect(lines(self.folder / "servers"), ["first"], "the hosts that created the server, after a new plan")
            expect(len(self.second.run(self.program, "state", "list").split()), 2, "resources in the state")

    def test_state_is_saved_if_nothing_renews_the_lease(self):
        self.begin().send_signal(signal.SIGSTOP)
        self.verify(self.follow(), is_orderly=True)

    def test_apply_by_hand_keeps_its_lock(self):
        self.leave_an_expired_lease()
        by_hand = self.apply_slowly(self.program, "apply")
        job = self.second.start(self.recipe, "plan")
        job.runs_until("its wait for the state", lambda: "Acquiring state lock" in job.output())
        (self.first.folder / "slow").unlink()
        expect(by_hand.code(), 0, "the apply by hand")
        self.verify(job, is_orderly=True)

    def resources_after_an_apply_beside(self, deletion):
        self.second.run(self.program, "workspace", "new", "staging")
        relay = SlowDeletion()
        endpoint = self.link_to_minio(relay.hold_up)
        # Only Terraform goes through the relay.
        at, relayed = deletion.index("terraform"), ["env", f"AWS_ENDPOINT_URL_S3={endpoint}", self.program]
        delete = self.first.start(*deletion[:at], *relayed, *deletion[at + 1 :])
        delete.runs_until("the deletion of the state", relay.has_arrived.is_set)
        apply = self.second.start(self.recipe, "-auto-approve")
        wait_for("the wait or the end of the apply", lambda: "held by" in apply.output() or apply.poll() is not None)
        relay.may_pass.set()
        expect([delete.code(), apply.code()], [0, 0], "exit codes")
        expect(lines(self.folder / "servers"), ["second"], "the hosts that created the server")
        listing = self.second.start(self.program, "state", "list")
        listing.code()
        return listing.output().count("terraform_data.")

    def test_workspace_delete_erases_no_apply(self):
        expect(self.resources_after_an_apply_beside(DELETE_WORKSPACE), 2, "resources in the state")

    def test_control_workspace_delete_without_leaselock(self):
        deletion = DELETE_WORKSPACE[DELETE_WORKSPACE.index("--") + 1 :]
        expect(self.resources_after_an_apply_beside(deletion), 0, "resources in the state")


class TestOpenTofu(TestTerraform):
    program = "tofu"


# Lists each row in the file `committed`, after its commit.
APPLICATION = """
import sqlite3, time, uuid
database = sqlite3.connect("app.db", timeout=60, isolation_level=None)
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS rows (id TEXT PRIMARY KEY)")
with open("committed", "a", buffering=1) as committed:
    while True:
        row = uuid.uuid4().hex
        database.execute("INSERT INTO rows VALUES (?)", [row])
        committed.write(row + "\\n")
        time.sleep(0.05)
"""


class TestLitestream(Program):
    program, lock, recipe = "litestream", "sqlite/app.db", RECIPES / "litestream-serve"

    def prepare(self):
        (self.folder / "app.py").write_text(APPLICATION)
        self.replica = f"s3://{self.bucket}/app?endpoint={ENDPOINT}&region=us-east-1"

    def serve(self, host, *wrapper, **variables):
        return host.start(*wrapper, self.recipe, "app.db", self.replica, f"{sys.executable} ../app.py", **variables)

    def committed(self, host):
        return set(lines(host.folder / "committed"))

    def replicated(self):
        copy = self.folder / f"{uuid.uuid4().hex}.db"
        self.second.run("litestream", "restore", "-if-replica-exists", "-o", copy, self.replica)
        with contextlib.closing(sqlite3.connect(copy)) as database:
            expect(database.execute("PRAGMA integrity_check").fetchall(), [("ok",)], "the integrity of the replica")
            database.execute("CREATE TABLE IF NOT EXISTS rows (id)")
            return {row for (row,) in database.execute("SELECT id FROM rows")}

    def add_rows(self, host, job):
        enough = len(self.committed(host)) + 100
        return job.runs_until("100 more rows", lambda: len(self.committed(host)) >= enough)

    def add_rows_and_stop(self, host, job):
        self.add_rows(host, job).terminate()
        expect(job.code(), 0, "the exit code after TERM")

    def begin(self, *wrapper):
        job = self.add_rows(self.first, self.serve(self.first, *wrapper))
        self.safe = self.committed(self.first)
        wait_for("the replica", lambda: self.safe <= self.replicated(), every=1)
        return job

    def follow(self):
        return self.serve(self.second)

    def verify(self, job, is_orderly):
        at_risk = set() if is_orderly else self.committed(self.first) - self.safe
        self.add_rows_and_stop(self.second, job)
        # The first host returns, with its old files.
        self.add_rows_and_stop(self.first, self.serve(self.first))
        lost = (self.committed(self.first) | self.committed(self.second)) - at_risk - self.replicated()
        expect(len(lost), 0, "lost rows")

    def test_unfinished_work_is_no_success(self):
        """A service has no work to finish, so a stop may end with 0. A service that fails must not."""
        (self.folder / "app.py").write_text("open('started', 'w').close(); raise SystemExit(3)")
        job = self.serve(self.first).runs_until("the service", (self.first.folder / "started").exists)
        assert job.code() != 0, "the recipe hides the failure of the service"

    def test_failed_restore_serves_nothing(self):
        self.add_rows_and_stop(self.first, self.serve(self.first))
        # Only Litestream gets the wrong key.
        store = os.environ["LEASELOCK_TEST_MINIO"].replace("s3://locks", f"s3://{self.bucket}/locks")
        job = self.serve(self.second, LEASELOCK_STORE=store, AWS_SECRET_ACCESS_KEY="wrong")
        wait_for("the end of the recipe", lambda: job.poll() is not None or self.committed(self.second))
        expect((job.poll(), self.committed(self.second)), (1, set()), "the exit code, and rows in an empty database")
        self.verify(self.follow(), is_orderly=True)

    def test_database_without_a_replica_stays(self):
        self.add_rows(self.first, self.first.start(sys.executable, "../app.py"))
        self.first.die()
        self.add_rows_and_stop(self.first, self.serve(self.first))
        self.verify(self.follow(), is_orderly=True)


class TestRestic(Program):
    program, lock, recipe = "restic", "restic/repository", RECIPES / "restic-backup"

    def prepare(self):
        self.export(RESTIC_REPOSITORY=f"s3:{ENDPOINT}/{self.bucket}/restic", RESTIC_PASSWORD="test")
        self.first.run("restic", "init")
        for host in self.hosts:
            (host.folder / "data").mkdir()
            (host.folder / "data/file").write_bytes(os.urandom(4_000_000))

    def locks(self):
        return self.second.run("restic", "list", "locks", "--no-lock", "--quiet").split()

    def begin(self, *wrapper):
        job = self.first.start(*wrapper, self.recipe, "--verbose", "--limit-upload=10", "data")
        return job.runs_until("the backup", lambda: "start backup" in job.output())

    def follow(self):
        return self.second.start(self.recipe, "data")

    def verify(self, job, is_orderly):
        expect(job.code(), 0, "the backup of the second host")
        expect(len(self.locks()), 0 if is_orderly else 1, "locks of restic")
        self.second.run("restic", "unlock")
        assert self.lock in PRUNE, "the page prunes under another lock"
        self.second.run(*PRUNE)
        self.second.run("restic", "check", "--read-data")
        self.second.run("restic", "restore", "latest", "--target", "restored")
        assert contents(self.second.folder / "restored/data") == contents(self.second.folder / "data"), "wrong files"

    def prune_slowly(self):
        """Starts a prune by hand, which is about to delete the data of the second host."""
        self.first.run("restic", "backup", "data", self.second.folder / "data")
        self.first.run("restic", "backup", "data")
        self.first.run("restic", "forget", "--keep-last=1", "--group-by=")
        job = self.first.start("restic", "prune", "--max-unused=0", "--limit-upload=40")
        return job.runs_until("the prune", lambda: "repacking packs" in job.output())

    def impatient_recipe(self):
        copy = self.folder / "restic-backup"
        copy.write_text(self.recipe.read_text().replace("--retry-lock 31m", "--retry-lock 1s"))
        return self.second.start("sh", copy, "data")

    def test_prune_by_hand_keeps_its_lock(self):
        self.leave_an_expired_lease()
        prune = self.prune_slowly()
        expect(self.impatient_recipe().code(), 11, "a backup beside a prune that outlasts its wait")
        job = self.follow()
        job.runs_until("its wait for the prune", lambda: "already locked" in job.output())
        expect(prune.code(), 0, "the prune")
        self.verify(job, is_orderly=True)

    def test_dead_prune_loses_its_lock(self):
        self.prune_slowly()
        self.first.die()
        expect(len(self.locks()), 1, "locks of the dead prune")
        self.verify(self.impatient_recipe(), is_orderly=True)


class TestRclone(Program):
    program, lock, recipe = "rclone", "rclone/bisync", RECIPES / "rclone-bisync"

    def prepare(self):
        self.export(RCLONE_S3_PROVIDER="Minio", RCLONE_S3_ENDPOINT=ENDPOINT, RCLONE_S3_ENV_AUTH="true")
        self.export(RCLONE_CONFIG_REMOTE_TYPE="s3")
        self.sync, self.files = (self.recipe, "data", f"remote:{self.bucket}/data"), {}
        for host in self.hosts:
            (host.folder / "data").mkdir()
            self.add_files(host, 1)
            host.run(*self.sync, "--resync")
            # --recover needs the listings of an earlier run with changes.
            self.add_files(host, 1)
            host.run(*self.sync)
        self.add_files(self.first, 200)
        self.add_files(self.second, 5)

    def add_files(self, host, count):
        for name in (uuid.uuid4().hex for _ in range(count)):
            self.files[name] = os.urandom(10_000)
            (host.folder / "data" / name).write_bytes(self.files[name])

    def begin(self, *wrapper):
        job = self.first.start(*wrapper, *self.sync, "--verbose", "--bwlimit=10k")
        return job.runs_until("the uploads", lambda: job.output().count("Copied (new)") > 3)

    def follow(self):
        return self.second.start(*self.sync)

    def verify(self, job, is_orderly):
        expect(job.code(), 0, "the run of the second host")
        locks = list(self.first.folder.glob(".cache/rclone/bisync/*.lck"))
        expect(len(locks), 0 if is_orderly else 1, "locks of rclone")
        wait_for("the end of --max-lock", lambda: all(time.time() > lock.stat().st_mtime + 121 for lock in locks))
        for host in self.hosts:
            host.run(*self.sync)
            found = contents(host.folder / "data")
            assert found == self.files, f"wrong files on {host.folder.name}: {found.keys() ^ self.files.keys()}"


#: Waits while the gate is closed. A second run would multiply the price again.
TO_CENTS = "update prices set price = price * 100 where not exists (select from gate)"


class Migration(TwoHosts):
    """Each host is a replica of a service. The one migration of their database turns the price 5 into 500.

    Each subclass has its `recipe`, and the method `write_migration`.
    """

    def prepare(self):
        self.export(PATH=f"{os.environ['NODE_PATH']}/.bin:{self.first.env['PATH']}")
        self.database = Postgres(self)
        self.database.sql("create table prices as select 5 as price")
        self.write_migration()

    def write(self, name, text):
        for host in self.hosts:
            (host.folder / name).parent.mkdir(exist_ok=True)
            (host.folder / name).write_text(text)

    def expect_price(self, expected):
        expect(int(*self.database.sql("table prices")), expected, "the price")

    def begin(self, command):
        """Starts the first replica, and returns it in the middle of its statement."""
        self.database.close_gate()
        return self.first.start(*command).runs_until("its statement", self.database.clients_at_the_gate)

    def stop_in_the_statement(self):
        job = self.begin(self.recipe)
        job.terminate()
        assert job.code() != 0, "a stopped migration exits with 0"


class TestDbmate(Migration):
    recipe = MIGRATE

    def prepare(self):
        super().prepare()
        self.export(
            DATABASE_URL=f"postgres://shop@/postgres?socket={self.database.folder}", DBMATE_NO_DUMP_SCHEMA="true"
        )

    def write_migration(self, options=""):
        undo = "update prices set price = price / 100"
        self.write("migrations/7_cents.sql", f"-- migrate:up {options}\n{TO_CENTS};\n-- migrate:down\n{undo};\n")
        self.export(DBMATE_MIGRATIONS_DIR="migrations")

    def follow(self, command):
        """Starts the second replica. Opens the gate when it waits there or for the lock, and returns its exit code."""
        job = self.second.start(*command)
        job.runs_until("its wait", lambda: "held by" in job.output() or self.database.clients_at_the_gate() == 2)
        self.database.open_gate()
        return job.code()

    def test_two_replicas_migrate_once(self):
        self.write_migration("transaction:false")
        first = self.begin(self.recipe)
        expect([self.follow(self.recipe), first.code()], [0, 0], "exit codes")
        self.expect_price(500)

    def test_control_without_leaselock(self):
        self.write_migration("transaction:false")
        command = self.recipe[self.recipe.index("--") + 1 :]
        first = self.begin(command)
        self.follow(command)
        first.code()
        self.expect_price(50000)

    def test_replica_that_waits_in_vain_fails(self):
        self.begin(self.recipe)
        impatient = ["1s" if word == "30m" else word for word in self.recipe]
        expect(self.second.start(*impatient).code(), 75, "the exit code")

    def test_failed_migration_is_repeated(self):
        self.database.sql("alter table prices add constraint cheap check (price < 100)")
        assert self.first.start(*self.recipe).code() != 0, "a failed migration exits with 0"
        self.database.sql("alter table prices drop constraint cheap")
        self.second.run(*self.recipe)
        self.expect_price(500)

    def deploy_after_a_rollback(self, command):
        self.first.run(*command)
        self.first.run("dbmate", "rollback")
        self.second.run(*command)

    def test_migration_is_repeated_after_a_rollback(self):
        self.deploy_after_a_rollback(self.recipe)
        self.expect_price(500)

    def test_control_with_once(self):
        self.deploy_after_a_rollback([*self.recipe[:2], "--once", *self.recipe[2:]])
        self.expect_price(5)

    def test_stopped_transaction_is_applied_once(self):
        self.stop_in_the_statement()
        expect(self.follow(self.recipe), 0, "the exit code of the next replica")
        self.expect_price(500)

    def test_control_stopped_without_a_transaction(self):
        self.write_migration("transaction:false")
        self.stop_in_the_statement()
        expect(self.follow(self.recipe), 0, "the exit code of the next replica")
        wait_for("the end of the old statement", lambda: not self.database.is_busy())
        self.expect_price(50000)

    def test_option_ends_the_statement_of_a_stopped_replica(self):
        self.write_migration("transaction:false")
        self.export(PGOPTIONS=re.search("PGOPTIONS='(.*?)'", PAGE)[1])
        self.stop_in_the_statement()
        wait_for("the end of the old statement", lambda: not self.database.is_busy())
        expect(self.follow(self.recipe), 0, "the exit code of the next replica")
        self.expect_price(500)


class TestKnex(Migration):
    recipe = [*MIGRATE[: MIGRATE.index("--") + 1], "knex", "migrate:latest"]

    def write_migration(self):
        # knex looks for itself among the packages of the project.
        (self.folder / "node_modules").symlink_to(os.environ["NODE_PATH"])
        self.write("knexfile.js", "module.exports = { client: 'pg', connection: {} }")
        steps = f"up: (knex) => knex.raw({TO_CENTS!r}), down: async () => {{}}"
        self.write("migrations/7_cents.js", f"module.exports = {{ config: {{ transaction: false }}, {steps} }}")

    def test_its_own_lock_stays_after_a_stop(self):
        self.stop_in_the_statement()
        job = self.second.start(*self.recipe)
        expect((job.code(), "already locked" in job.output()), (1, True), "a refusal")
