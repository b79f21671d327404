"""Tests the CLI against a store behind a real nginx, using the `location` block in docs/recipes/nginx.conf.

`./test reverse-proxy` installs nginx and starts MinIO.
"""

import json
import socket
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import urlopen

from stores import S3

from checks import ROOT, changed, expect
from host import Host
from shifted_clock import ShiftedClock
from two_hosts import ENDPOINT, MINIO, TwoHosts

LOCATION = (ROOT / "docs/recipes/nginx.conf").read_text()

#: While the file `no-route` exists, nginx responds with its own 404. Without `always`, `add_header` skips error
#: responses, so the store's 404 lacks the request id that its successful responses have.
CONFIGURATION = """
daemon off;
master_process off;
# Under root, nginx would look for a group `nobody`, which Debian lacks. Other users only get a warning.
user root;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen 127.0.0.1:{port};
        add_header X-Request-ID $request_id;
        if (-e {folder}/no-route) {{ return 404; }}
        {location}
    }}
}}
"""
#: A racy increment, which loses updates unless a lock serialises it.
INCREMENT = 'n=$(cat "$0"); sleep 0.02; echo $((n + 1)) >"$0"'


def accepts_connections(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def start_nginx(host, upstream, location=LOCATION):
    """Starts nginx as a reverse proxy for `upstream`, and returns its URL."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    location = changed(location, r"http://127\.0\.0\.1:9000", upstream)
    (host.folder / "nginx.conf").write_text(CONFIGURATION.format(port=port, folder=host.folder, location=location))
    nginx = host.start("nginx", "-p", host.folder, "-c", "nginx.conf", "-e", "stderr")
    nginx.runs_until("it listens", lambda: accepts_connections(port))
    return f"http://127.0.0.1:{port}"


def test_date_and_server_are_those_of_the_store(host):
    sent = {"Date": "Mon, 01 Jan 2001 00:00:00 GMT", "Server": "MinIO"}

    class Store(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(204)
            for name, value in sent.items():
                self.send_header(name, value)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Store) as store:
        threading.Thread(target=store.handle_request, daemon=True).start()
        with urlopen(start_nginx(host, f"http://127.0.0.1:{store.server_port}")) as response:
            expect({name: response.headers[name] for name in sent}, sent, "the headers")


class TestBehindNginx(TwoHosts):
    def prepare(self):
        proxy = Host(self.site, "proxy")
        self.no_route = proxy.folder / "no-route"
        self.endpoint = start_nginx(proxy, ENDPOINT)
        self.export(AWS_ENDPOINT=self.endpoint)

    def state(self, name):
        return json.loads(self.second.run("leaselock", "show", "--json", name))["state"]

    def test_doctor_passes_and_sees_that_there_is_one_drive(self):
        report = json.loads(self.first.run("leaselock", "doctor", "--json"))
        assert report["fit"], report
        assert not any("two holders" in (finding["consequence"] or "") for finding in report["findings"]), report

    def test_doctor_warns_of_restarts_if_the_health_endpoint_is_hidden(self):
        location = LOCATION + "location /minio/ { return 403; }"
        endpoint = start_nginx(Host(self.site, "hiding-proxy"), ENDPOINT, location)
        report = json.loads(self.first.run("leaselock", "doctor", "--json", AWS_ENDPOINT=endpoint))
        assert report["fit"], report
        assert any("two holders" in (finding["consequence"] or "") for finding in report["findings"]), report

    def test_wrong_clock_on_the_host_of_nginx_repeats_no_payment(self):
        clock = ShiftedClock(self.folder / "clock")
        clock.skip(timedelta(minutes=5))
        wrong = Host(self.site, "wrong-clock", self.first.env | clock.environment)
        wrong.env["AWS_ENDPOINT"] = start_nginx(wrong, ENDPOINT, changed(LOCATION, r"proxy_pass_header Date;", ""))
        charges, finish = self.folder / "charges", self.folder / "finish"
        pay = "leaselock", "run", "-n", "--once", "pay/1", "--", "sh", "-c"
        first = self.first.start(*pay, 'echo >>"$0"; until [ -e "$1" ]; do sleep 0.05; done', charges, finish)
        first.runs_until("the payment has begun", charges.exists)

        shown = json.loads(wrong.run("leaselock", "show", "--json", "pay/1"))
        expect(shown["state"], "expired", "the state according to the Date of nginx")
        expect(wrong.start(*pay, 'echo >>"$0"', charges).code(), 75, "the exit code of the second call")

        finish.touch()
        expect(first.code(), 0, "the exit code of the first call")
        expect(charges.read_text(), "\n", "the charges")

    def test_counter_loses_no_increment(self):
        counter = self.folder / "counter"
        counter.write_text("0")
        # This lock's object key contains escape sequences, which nginx must not decode.
        loop = 'for _ in 1 2 3; do leaselock run "day #1" -- sh -c "$0" "$1" || exit; done'
        jobs = [host.start("sh", "-c", loop, INCREMENT, counter) for host in self.hosts * 4]
        expect([job.code() for job in jobs], [0] * 8, "the exit codes")
        expect(int(counter.read_text()), 24, "the counter")

    def test_writer_follows_a_crowd_of_readers(self):
        # The fifth and sixth readers hold the lock under their queue tickets, and release it by deleting the tickets.
        inside, leave = self.folder / "inside", self.folder / "leave"
        inside.mkdir()
        read = 'touch "$0/$$"; until [ -e "$1" ]; do sleep 0.05; done'
        command = "leaselock", "run", "--shared", "data", "--", "sh", "-c", read, inside, leave
        readers = [host.start(*command) for host in self.hosts * 3]
        readers[-1].runs_until("all readers hold the lock", lambda: len(list(inside.iterdir())) == 6)
        leave.touch()
        expect([reader.code() for reader in readers], [0] * 6, "the readers' exit codes")

        self.first.run("leaselock", "run", "--wait", "20s", "--exclusive", "data", "--", "true")
        expect(self.state("data"), "free", "the released lock")

    def test_detached_lease_outlasts_a_missing_route(self):
        expect(self.state("deploy"), "absent", "a new lock")
        self.first.run("leaselock", "acquire", "deploy", "--ttl", "30m", "--handle", "handle")

        self.no_route.touch()
        for command in ("renew --handle handle", "release --handle handle", "show deploy"):
            expect(self.first.start("leaselock", *command.split()).code(), 69, f"the exit code of {command}")
        self.no_route.unlink()

        self.first.run("leaselock", "renew", "--handle", "handle")
        expect(self.state("deploy"), "held", "the renewed lock")
        self.first.run("leaselock", "release", "--handle", "handle")
        expect(self.state("deploy"), "free", "the released lock")

    def test_large_upload_passes(self):
        bucket = S3(self.bucket, MINIO | {"aws_endpoint": self.endpoint})
        status, _ = bucket.request("PUT", f"/{self.bucket}/large", body=bytes(2_000_000))
        expect(status, 200, "the status of the upload")
