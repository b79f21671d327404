"""Tests docs/recipes/dbmate.sh, and the advice in its header, with dbmate and PostgreSQL.

`./test programs` installs the programs and starts MinIO. The recipe runs with its real TTL, so the tests run in parallel
to overlap the waits.
"""

import os
import re
import shlex

from checks import ROOT, changed, expect, wait_for
from two_hosts import Postgres, TwoHosts

RECIPE = (ROOT / "docs/recipes/dbmate.sh").read_text()
MIGRATE = shlex.split(RECIPE, comments=True)
DROP_INDEX = re.search("`(DROP INDEX.*?)`", RECIPE)[1] + " one_price"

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
