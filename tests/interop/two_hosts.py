"""Test helpers: two hosts that share a MinIO bucket, and a Postgres server for them."""

import os
import re
import shutil
import signal
import uuid
from urllib.parse import parse_qsl, urlsplit

import pytest
from slow_link import slow_link
from stores import S3

from checks import expect
from host import Host

MINIO = dict(parse_qsl(urlsplit(os.environ["LEASELOCK_TEST_MINIO"]).query))
ENDPOINT = MINIO["aws_endpoint"]


class TwoHosts:
    """Base class for tests that use two hosts. The subclass's `prepare` method runs before each test."""

    @pytest.fixture(autouse=True)
    def create_hosts(self, site):
        self.site, self.folder, self.bucket = site, site.folder, f"recipes-{uuid.uuid4().hex}"
        expect(S3(self.bucket, MINIO).make_bucket(), 200, "the creation of a bucket")
        variables = {name.upper(): value for name, value in MINIO.items()}
        variables["LEASELOCK_STORE"] = f"s3://{self.bucket}/locks"
        self.hosts = self.first, self.second = [Host(site, name, variables) for name in ("first", "second")]
        self.prepare()

    def export(self, **variables):
        for host in self.hosts:
            host.env.update(variables)

    def request(self, method, key, body=b""):
        """Sends a request for an object in the bucket, and returns the response body."""
        return S3(self.bucket, MINIO).request(method, f"/{self.bucket}/{key}", body=body)[1]

    def link_to_minio(self, hold_up):
        """Returns the URL of a `slow_link` to MinIO, which stays open until the test ends."""
        return self.site.enter_context(slow_link(ENDPOINT, hold_up))


class Postgres:
    """A Postgres server that both of `test`'s hosts connect to using their environment variables.

    Tests can stall a statement with the `gate` table: any statement that uses it blocks while the gate is closed.

    Postgres refuses to run as root. Under root, we run it as `nobody`, who must be able to read the checkout.
    """

    def __init__(self, test):
        self.folder, user = test.folder / "postgres", []
        self.folder.mkdir()
        if os.geteuid() == 0:
            test.folder.chmod(0o711)
            shutil.chown(self.folder, "nobody")
            user = ["setpriv", "--reuid=nobody", "env", "--chdir=/"]
        test.export(PGDATA=str(self.folder), PGHOST=str(self.folder), PGUSER="shop", PGDATABASE="postgres")
        self.host = Host(test.site, "database", test.first.env)
        self.host.run(*user, "initdb", "--no-sync", "--username=shop", "--encoding=UTF8")
        settings = ["--listen_addresses=", "--log_lock_waits=on", "--max_prepared_transactions=1"]
        self.server = self.host.start(*user, "postgres", "-k", self.folder, *settings)
        # Shut down cleanly, because a killed server would leak its shared memory.
        test.site.callback(self.stop)
        self.server.runs_until("its start", lambda: "ready to accept connections" in self.server.output())
        self.sql("create table gate ()")

    def sql(self, statement):
        return self.host.run("psql", "-qAtc", statement).split()

    def close_gate(self):
        self.sql("begin; lock gate; prepare transaction 'closed'")

    def open_gate(self):
        self.sql("commit prepared 'closed'")

    def clients_at_the_gate(self):
        """Returns how many connections have had to wait so far."""
        return len(set(re.findall(r"process (\d+) still waiting", self.server.output())))

    def is_busy(self):
        """Returns whether any client is still connected, other than the one running this query."""
        return self.sql("select count(*) from pg_stat_activity where backend_type = 'client backend'") != ["1"]

    def stop(self):
        self.server.send_signal(signal.SIGINT)
        self.server.wait()
