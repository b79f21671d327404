"""Tests docs/recipes/sql_fence.py on real databases, along with controls that omit its precautions.

We change only the recipe's connection and its parameter syntax. `./test databases` installs the servers.
"""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import duckdb
import psycopg
import pymysql
import pytest
from stores import free_ports

from checks import PATIENCE, ROOT, changed, wait_for

FILE = ROOT / "docs/recipes/sql_fence.py"
RECIPE = FILE.read_text()
OUTPUT = "7 debited\n8 debited\n7 refused, because a later holder has been here\n8 debited\n"
#: As large as a real fencing token.
TOKEN = 1_798_000_000_000_000


class Server:
    """A database server on a free loopback port. It has no password, so we never run it as root."""

    def __init__(self, host):
        self.host = host
        self.folder = host.site.folder / "data"
        self.folder.mkdir()
        self.user = []
        if os.geteuid() == 0:
            host.site.folder.chmod(0o711)
            shutil.chown(self.folder, "nobody")
            self.user = ["setpriv", "--reuid=nobody", "env", "--chdir=/"]
        [self.port] = free_ports(1)

    def start(self, *command, ready):
        job = self.host.start(*self.user, *command, f"--port={self.port}")
        # Shut down cleanly, because a killed server would leak its shared memory. Callbacks run in reverse order.
        self.host.site.callback(job.code)
        self.host.site.callback(job.terminate)
        job.runs_until("its start", lambda: ready in job.output())

    def cursor(self, autocommit=False):
        """Returns a cursor on a new connection, which stays open until the test ends."""
        connection = self.connect(host="127.0.0.1", port=self.port, user="shop", autocommit=autocommit)
        self.host.site.callback(connection.close)
        return connection.cursor()


class PostgreSQL(Server):
    WAITERS = "SELECT count(*) FROM pg_locks WHERE NOT granted"

    def __init__(self, host):
        super().__init__(host)
        host.run(*self.user, "initdb", "--no-sync", "--username=shop", "--encoding=UTF8", self.folder)
        self.start("postgres", "-D", self.folder, "-k", "", "-h", "127.0.0.1", ready="ready to accept connections")

    def connect(self, **options):
        return psycopg.connect(dbname="postgres", **options)


class MariaDB(Server):
    WAITERS = """SELECT variable_value + 0 FROM information_schema.global_status
        WHERE variable_name = 'INNODB_ROW_LOCK_CURRENT_WAITS'"""

    def __init__(self, host):
        super().__init__(host)
        # MariaDB treats each subdirectory as a database.
        host.run(*self.user, "mkdir", self.folder / "shop")
        paths = [f"--datadir={self.folder}", f"--tmpdir={self.folder}", f"--socket={self.folder}/socket"]
        options = ["--no-defaults", "--skip-grant-tables", "--bind-address=127.0.0.1", *paths]
        self.start("/usr/sbin/mariadbd", *options, ready="ready for connections")

    def connect(self, **options):
        return pymysql.connect(database="shop", **options)


def run(code, cursor, parameter="%(token)s"):
    """Runs the recipe on `cursor`, and returns the recipe's variables."""
    variables = {"cursor": cursor}
    exec(changed(code, r"cursor = sqlite3.*", "").replace(":token", parameter), variables)
    return variables


def value_of(cursor, query):
    cursor.execute(query)
    return cursor.fetchone()[0]


def debited_tokens(capsys):
    return [int(line.split()[0]) for line in capsys.readouterr().out.splitlines() if line.endswith("debited")]


def test_only_the_former_holder_is_refused_on_sqlite():
    assert subprocess.check_output([sys.executable, FILE], text=True) == OUTPUT


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("kind", [PostgreSQL, MariaDB])
def test_only_the_former_holder_is_refused(host, capsys, kind, autocommit):
    server = kind(host)

    run(RECIPE, server.cursor(autocommit))

    assert capsys.readouterr().out == OUTPUT
    assert value_of(server.cursor(), "SELECT balance FROM account") == 700


@pytest.mark.parametrize("kind", [PostgreSQL, MariaDB])
def test_former_holder_is_refused_after_it_has_waited_for_the_next_one(host, kind):
    server = kind(host)
    former, later, observer = server.cursor(), server.cursor(), server.cursor(autocommit=True)
    recipe = run(RECIPE, former)
    recipe["debit"](former, TOKEN)

    later.execute(recipe["FENCE"], {"token": TOKEN + 1})
    with ThreadPoolExecutor() as pool:
        late = pool.submit(recipe["debit"], former, TOKEN)
        try:
            wait_for("the former holder to wait", lambda: late.done() or value_of(observer, server.WAITERS))
        finally:
            later.execute("COMMIT")

    assert isinstance(late.exception(PATIENCE), PermissionError)
    recipe["debit"](later, TOKEN + 1)
    assert value_of(observer, "SELECT balance FROM account") == 500


def test_control_without_uses_refuses_the_rightful_holder_on_mariadb(host, capsys):
    run(changed(RECIPE, r", uses = uses \+ 1", ""), MariaDB(host).cursor())

    assert debited_tokens(capsys) == [7, 8]


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        pytest.param(RECIPE, [], id="refuses everybody"),
        pytest.param(changed(RECIPE, "rowcount", "fetchone()[0]"), [7, 8, 8], id="works with its own count"),
        pytest.param(changed(RECIPE, "!= 1", "== 0"), [7, 8, 7, 8], id="control lets the former holder through"),
    ],
)
def test_driver_without_a_count(capsys, code, expected):
    with duckdb.connect() as database:
        run(code, database, parameter="$token")

    assert debited_tokens(capsys) == expected


def test_keys_of_once_need_a_binary_column_on_mariadb(host):
    """Checks the advice in docs/tools/once.md."""
    cursor = MariaDB(host).cursor()

    def insert_two_keys(column):
        cursor.execute(f"CREATE OR REPLACE TABLE done (name {column}(255) UNIQUE)")
        return cursor.execute("INSERT INTO done VALUES ('pay/Ab'), ('pay/aB')")

    assert insert_two_keys("varbinary") == 2
    with pytest.raises(pymysql.IntegrityError):
        insert_two_keys("varchar")
