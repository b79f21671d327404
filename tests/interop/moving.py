#!/usr/bin/env python3
"""Moves a store in each way that docs/operate/incidents.md shows: tests/interop/moving.py LEASELOCK [PATTERN]

`./test moving` installs the copying programs, and starts MinIO. PATTERN selects tests by their names.
"""

import json
import re

from hosts import ENDPOINT, ROOT, TwoHosts, expect, lines, main, wait_for

PAGE = (ROOT / "docs/operate/incidents.md").read_text()
COPY_DIRECTORY, COPY_BUCKET, REPEAT_SUCCESSES = re.findall(r"moving.py -->\n```sh\n(.*?)```", PAGE, re.S)

#: Each kind of work that a store remembers. It writes its name into the file `ran`.
WORK = """
    leaselock run --once 'payments/Zoë 50%' -- echo payment >>ran
    leaselock run --once-per 3650d --zone UTC nightly -- echo job >>ran
    echo in/item | leaselock each import -- echo >>ran
    leaselock run --once --retention 1s expired -- echo expired >>ran
"""
EVERYTHING = ["payment", "job", "in/item", "expired"]


class Move(TwoHosts):
    def prepare(self):
        self.export(RCLONE_S3_PROVIDER="Minio", RCLONE_S3_ENDPOINT=ENDPOINT, RCLONE_S3_ENV_AUTH="true")
        self.export(RCLONE_CONFIG_REMOTE_TYPE="s3")

    def directory(self, name):
        (self.first.folder / name).mkdir()
        return (self.first.folder / name).as_uri()

    def work_that_runs(self, store):
        ran = self.first.folder / "ran"
        ran.unlink(missing_ok=True)
        self.first.run("sh", "-ec", WORK, LEASELOCK_STORE=store)
        return lines(ran)

    def json_of(self, store, *arguments):
        return json.loads(self.first.run("leaselock", "-q", "--store", store, *arguments, "--json"))

    def fill(self, store):
        expect(self.work_that_runs(store), EVERYTHING, "the work in the old store")
        wait_for("the end of a retention", lambda: self.json_of(store, "show", "expired")["state"] == "free", every=1)

    def move(self, script, old, new):
        self.first.run("sh", "-ec", script.replace("OLD", old).replace("NEW", new))

    def test_between_directories(self):
        old = self.directory("old")
        self.fill(old)
        written = self.json_of(old, "show", "expired")["last_modified"]
        scripts = {"cp": COPY_DIRECTORY, "rsync": "rsync -a OLD/ NEW", "tar": "tar -C OLD -c . | tar -C NEW -x"}
        for tool, script in scripts.items():
            new = self.directory(tool)
            self.move(script, "old", tool)
            copied = self.json_of(new, "show", "expired")["last_modified"]
            expect(whole_seconds(copied), whole_seconds(written), f"the start of a retention after {tool}")
            expect(self.work_that_runs(new), ["expired"], f"the work after {tool}")

    def test_between_buckets(self):
        old, new = f"s3://{self.bucket}/old", f"s3://{self.bucket}/new"
        self.fill(old)
        self.move(COPY_BUCKET, f"remote:{self.bucket}/old", f"remote:{self.bucket}/new")
        assert "nightly" in self.first.run("leaselock", "--store", new, "status"), "status has lost the job"

        written, copied = (self.json_of(store, "show", "expired")["last_modified"] for store in (old, new))
        assert copied > written, "a copy no longer starts a retention anew"
        self.first.run("leaselock", "--store", new, "forget", "--force", "expired")
        expect(self.work_that_runs(new), ["expired"], "the work in the copy")

    def test_from_a_directory_to_a_bucket(self):
        old, new = self.directory("old"), f"s3://{self.bucket}/new"
        self.fill(old)
        self.move(COPY_BUCKET, "old", f"remote:{self.bucket}/copy")
        expect(self.work_that_runs(f"s3://{self.bucket}/copy"), EVERYTHING, "the work after a copy")

        failure = self.first.start("leaselock", "--store", old, "run", "--once", "payments/unpaid", "--", "false")
        expect(failure.code(), 1, "a payment that fails")
        self.move(REPEAT_SUCCESSES, old, new)
        expect(self.work_that_runs(new), ["job", "in/item", "expired"], "the work after the page's lines")
        expect(self.json_of(new, "show", "payments/unpaid")["state"], "absent", "the payment that has failed")

    def test_the_loop_takes_each_valid_success_without_a_schedule(self):
        old, new = self.directory("old"), f"s3://{self.bucket}/new"
        self.fill(old)
        # A plain hold of its name hides the success of a key from its state.
        self.first.run("leaselock", "--store", old, "acquire", "--ttl", "1s", "payments/Zoë 50%")
        self.move(REPEAT_SUCCESSES.replace("payments/", ""), old, new)
        expect(self.work_that_runs(new), ["job", "expired"], "the work after a loop over the whole store")


def whole_seconds(timestamp):
    """tar drops the fraction of a second."""
    return timestamp[: len("2027-01-01T00:00:00")]


main(Move)
