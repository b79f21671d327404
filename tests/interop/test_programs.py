"""Tests the recipes in docs/tasks/programs.md with the real programs.

`./test programs` installs the programs and starts MinIO. The recipes run with their real TTLs, so the tests run in
parallel to overlap the waits.
"""

import contextlib
import json
import os
import re
import signal
import time
import uuid
from datetime import datetime

import psutil
from markdown_blocks import blocks_tested_by

from checks import ROOT, changed, expect, wait_for
from host import Job, lives
from two_hosts import ENDPOINT, Postgres, TwoHosts

RECIPES = ROOT / "docs/recipes"
BACKUP, RESYNC, MIGRATE = (
    block.code.replace("\\\n", "").split() for block in blocks_tested_by(__file__, "tasks/programs.md")
)
DROP_INDEX = re.search("`(DROP INDEX.*?)`", (ROOT / "docs/tasks/programs.md").read_text())[1] + " one_price"


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


class Program(TwoHosts):
    """Tests shared by the programs. A subclass sets `program` and its recipe's `lock`, and defines these methods:

    prepare()                 creates what the recipe needs
    begin(*wrapper)           starts endless work on the first host, and returns its job once the work is under way
    follow()                  starts the recipe on the second host
    verify(job, is_orderly)   checks the data after that job; `is_orderly` means the first host was able to clean up
    """

    def change_hosts(self, interrupt, ended, wrapper=(), is_orderly=True):
        """Interrupts the first host while the second is waiting, and checks that their programs never overlap."""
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
        # SIGALRM makes `timeout` behave as if its timer had expired.
        code = self.change_hosts(lambda job: job.send_signal(signal.SIGALRM), "interrupted", wrapper=("timeout", "1h"))
        expect(code, 124, "the exit code of timeout")

    def test_unfinished_work_is_no_success(self):
        job = self.begin()
        job.terminate()
        assert job.code() != 0, "the recipe exits with 0 in the middle of its work"


class TestRestic(Program):
    program, lock = "restic", "restic/repository"

    def prepare(self):
        self.export(RESTIC_REPOSITORY=f"s3:{ENDPOINT}/{self.bucket}/restic", RESTIC_PASSWORD="test")
        self.first.run("restic", "init")
        for host in self.hosts:
            (host.folder / "data").mkdir()
            (host.folder / "data/file").write_bytes(os.urandom(4_000_000))

    def locks(self):
        return self.second.run("restic", "list", "locks", "--no-lock", "--quiet").split()

    def begin(self, *wrapper):
        job = self.first.start(*wrapper, *BACKUP, "--verbose", "--limit-upload=10")
        return job.runs_until("the backup", lambda: "start backup" in job.output())

    def follow(self):
        return self.second.start(*BACKUP)

    def verify(self, job, is_orderly):
        expect(job.code(), 0, "the backup of the second host")
        expect(len(self.locks()), 0 if is_orderly else 1, "locks of restic")
        self.second.run("restic", "unlock")
        self.second.run(*BACKUP[: BACKUP.index("backup")], "prune")
        self.second.run("restic", "check", "--read-data")
        self.second.run("restic", "restore", "latest", "--target", "restored")
        assert contents(self.second.folder / "restored/data") == contents(self.second.folder / "data"), "wrong files"

    def test_backup_that_hangs_blocks_no_other(self):
        impatient = changed(" ".join(BACKUP), "--max-hold 5h", "--max-hold 90s").split()
        hung = self.first.start(*impatient, "--verbose", "--limit-upload=1")
        hung.runs_until("the backup", lambda: "start backup" in hung.output())
        self.verify(self.follow(), is_orderly=True)
        expect(hung.code(), 120, "the exit code of the backup that hung")


class TestRclone(Program):
    program, lock = "rclone", "rclone/bisync"

    def prepare(self):
        self.export(RCLONE_S3_PROVIDER="Minio", RCLONE_S3_ENDPOINT=ENDPOINT, RCLONE_S3_ENV_AUTH="true")
        self.export(RCLONE_CONFIG_REMOTE_TYPE="s3")
        self.export(PATH=f"{RECIPES}:{self.first.env['PATH']}")
        self.resync = [word.replace("bucket", self.bucket) for word in RESYNC]
        self.sync, self.files = self.resync[:3], {}
        for host in self.hosts:
            (host.folder / "data").mkdir()
            self.add_files(host, 1)
            host.run(*self.resync)
            # --recover needs the listings from an earlier run that had changes.
            self.add_files(host, 1)
            host.run(*self.sync)

    def add_files(self, host, count):
        for name in (uuid.uuid4().hex for _ in range(count)):
            self.files[name] = os.urandom(10_000)
            (host.folder / "data" / name).write_bytes(self.files[name])

    def begin(self, *wrapper):
        self.add_files(self.first, 200)
        self.add_files(self.second, 5)
        job = self.first.start(*wrapper, *self.sync, "--verbose", "--bwlimit=10k")
        return job.runs_until("the uploads", lambda: job.output().count("Copied (new)") > 3)

    def follow(self):
        return self.second.start(*self.sync)

    def wait_for_locks_of_rclone(self):
        """Waits for the rclone lock files left by the first host to expire, and returns how many there are."""
        locks = list(self.first.folder.glob(".cache/rclone/bisync/*.lck"))
        wait_for("the end of --max-lock", lambda: all(time.time() > lock.stat().st_mtime + 121 for lock in locks))
        return len(locks)

    def verify(self, job, is_orderly):
        expect(job.code(), 0, "the run of the second host")
        expect(self.wait_for_locks_of_rclone(), 0 if is_orderly else 1, "locks of rclone")
        for host in self.hosts:
            host.run(*self.sync)
            found = contents(host.folder / "data")
            assert found == self.files, f"wrong files on {host.folder.name}: {found.keys() ^ self.files.keys()}"

    def publish(self, content):
        """Writes the file `plan` on the second host, and uploads it."""
        self.files["plan"] = content
        (self.second.folder / "data/plan").write_bytes(content)
        self.second.run(*self.sync)

    def files_after_a_restore(self, command, restore="mv backup data"):
        """The first host loses its directory but has an older backup. It runs `restore` and then `command`."""
        self.publish(b"old")
        self.first.run(*self.sync)
        self.first.run("cp", "-a", "data", "backup")
        self.add_files(self.second, 1)
        # A plain resync fails if the version that it replaces is less than a second newer.
        written = (self.second.folder / "data/plan").stat().st_mtime
        wait_for("a later modification time", lambda: time.time() > written + 1.1)
        self.publish(b"newer")
        self.first.run(*self.sync)
        self.first.run("sh", "-c", f"rm -r data && {restore}")
        self.first.run(*command)
        self.second.run(*self.sync)
        return contents(self.second.folder / "data")

    def test_resync_of_an_older_copy_keeps_newer_files(self):
        assert self.files_after_a_restore(self.resync) == self.files, "wrong files"

    def test_resync_of_an_empty_directory_keeps_all_files(self):
        assert self.files_after_a_restore(self.resync, "mkdir data") == self.files, "wrong files"

    def test_control_with_a_restore_that_gives_the_files_new_times(self):
        expect(self.files_after_a_restore(self.resync, "cp -r backup data")["plan"], b"old", "the plan")

    def test_control_with_a_plain_resync(self):
        expect(self.files_after_a_restore([*self.sync, "--resync"])["plan"], b"old", "the plan")

    def test_control_without_a_resync(self):
        expect(self.files_after_a_restore(self.sync)["plan"], b"old", "the plan")

    def test_killed_download_does_not_spread(self):
        self.first.run(*self.sync)
        self.publish(os.urandom(3_000_000))
        job = self.first.start(*self.sync, "--bwlimit=10k")
        job.runs_until("the download", lambda: list(self.first.folder.glob("data/plan.*.partial")))
        self.first.die()
        # Change the content, or the next download would reuse the same temporary name.
        self.publish(b"newer")
        self.wait_for_locks_of_rclone()
        for host in self.hosts:
            host.run(*self.sync)
        expect(contents(self.second.folder / "data").keys(), self.files.keys(), "the files of the second host")


#: Blocks while the gate is closed. It isn't idempotent: a second run would multiply the price again.
TO_CENTS = "update prices set price = price * 100 where not exists (select from gate)"


class Migration(TwoHosts):
    """Each host is a replica of a service. Their database has one migration, which changes the price from 5 to 500.

    A subclass defines `recipe` and `write_migration`.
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
        """Starts the first replica, and returns its job once its statement is running."""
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
        """Runs the second replica, opening the gate once it blocks on the gate or the lock. Returns its exit code."""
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

    def test_old_replica_that_restarts_changes_nothing(self):
        self.write("migrations/1_start.sql", "-- migrate:up\nselect 1;\n-- migrate:down\n")
        (self.second.folder / "migrations/7_cents.sql").unlink()
        first = self.begin(self.recipe)
        expect([self.follow(self.recipe), first.code()], [0, 0], "exit codes")
        self.first.run(*self.recipe)
        self.expect_price(500)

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

    def stop_the_replica_that_builds_an_index(self, option=""):
        """Stops the replica, leaving its index build blocked at the gate."""
        self.database.sql(
            "create function gated(price int) returns int immutable language plpgsql"
            " as 'begin perform from public.gate; return price; end'"
        )
        index = f"create unique index concurrently {option} one_price on prices (gated(price))"
        self.write("migrations/7_cents.sql", f"-- migrate:up transaction:false\n{index};\n-- migrate:down\n")
        self.stop_in_the_statement()

    def stop_the_build_of_an_index(self, option=""):
        """Stops the replica and aborts its index build, as the server does once it notices that the client is gone."""
        self.stop_the_replica_that_builds_an_index(option)
        self.database.sql("select pg_terminate_backend(pid) from pg_stat_activity where wait_event_type = 'Lock'")
        wait_for("the end of the old statement", lambda: not self.database.is_busy())
        self.database.open_gate()

    def expect_index(self, is_valid, is_recorded):
        validity = self.database.sql("select indisvalid from pg_index where indexrelid = 'one_price'::regclass")
        expect(validity == ["t"], is_valid, "whether the index is valid")
        expect(self.database.sql("table schema_migrations") == ["7"], is_recorded, "whether the migration is recorded")

    def test_stopped_index_fails_the_replicas_until_it_is_dropped(self):
        self.stop_the_build_of_an_index()
        assert self.second.start(*self.recipe).code() != 0, "a replica starts with an invalid index"
        self.expect_index(is_valid=False, is_recorded=False)

        self.database.sql(DROP_INDEX)
        self.second.run(*self.recipe)
        self.expect_index(is_valid=True, is_recorded=True)

    def drop_during_the_build(self, statement):
        """Returns two jobs: the drop, which is blocked by the build, and a query that is finished or also blocked."""
        self.stop_the_replica_that_builds_an_index()
        drop = self.second.start("psql", "-c", statement)
        drop.runs_until("its wait", lambda: self.database.clients_at_the_gate() == 2)
        query = self.second.start("psql", "-c", "table prices")
        wait_for("the query", lambda: query.poll() is not None or self.database.clients_at_the_gate() == 3)
        return drop, query

    def test_index_is_dropped_during_its_build_without_blocking_queries(self):
        drop, query = self.drop_during_the_build(DROP_INDEX)
        expect(query.poll(), 0, "the exit code of the query")

        self.database.open_gate()
        expect(drop.code(), 0, "the exit code of the drop")
        self.second.run(*self.recipe)
        self.expect_index(is_valid=True, is_recorded=True)

    def test_control_with_a_plain_drop_index(self):
        _, query = self.drop_during_the_build(changed(DROP_INDEX, " CONCURRENTLY", ""))
        assert query.poll() is None, "the query was not blocked"

    def test_control_with_if_not_exists(self):
        self.stop_the_build_of_an_index("if not exists")
        self.second.run(*self.recipe)
        self.expect_index(is_valid=False, is_recorded=True)


class TestKnex(Migration):
    recipe = [*MIGRATE[: MIGRATE.index("--") + 1], "knex", "migrate:latest"]

    def write_migration(self):
        # knex expects to find itself in the project's packages.
        (self.folder / "node_modules").symlink_to(os.environ["NODE_PATH"])
        self.write("knexfile.js", "module.exports = { client: 'pg', connection: {} }")
        steps = f"up: (knex) => knex.raw({TO_CENTS!r}), down: async () => {{}}"
        self.write("migrations/7_cents.js", f"module.exports = {{ config: {{ transaction: false }}, {steps} }}")

    def test_its_own_lock_stays_after_a_stop(self):
        self.stop_in_the_statement()
        job = self.second.start(*self.recipe)
        expect((job.code(), "already locked" in job.output()), (1, True), "a refusal")
