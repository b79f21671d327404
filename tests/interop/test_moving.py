"""Tests each method of moving a store in docs/operate/incidents.md, and that page's repair procedures.

Also injects a failure into each command of the recipes for that page and for docs/operate/cleaning-up.md.
`./test moving` installs the copy tools and starts MinIO.
"""

import json
import re
import shutil
import time
from datetime import UTC, datetime, timedelta
from urllib.parse import unquote, urlencode

import leaselock
import pytest
from markdown_blocks import blocks_tested_by

from checks import ROOT, changed, expect, lines, wait_for
from shifted_clock import ShiftedClock
from two_hosts import ENDPOINT, MINIO, TwoHosts


def recipe(name):
    """Returns a recipe's code. The comments are dropped, so that a test's replacements can't match them."""
    return re.sub(r"(?m)^ *#.*\n", "", (ROOT / "docs/recipes" / name).read_text())


COPY_DIRECTORY, COPY_BUCKET = (block.code for block in blocks_tested_by(__file__, "operate/incidents.md"))
DELETE_RESTORED = recipe("delete-restored-records")
FORGET_LOST_WORK = recipe("forget-lost-work")
REPEAT_SUCCESSES = recipe("copy-successes")
FIND_CUSTOMER, ERASE_PAYMENTS, ERASE_JOBS, PRUNE_CUSTOMER = (
    f"set -- {step} ana\n{recipe('erase-customer')}" for step in ("list", "payments", "jobs", "prune")
)

#: Runs each kind of work that a store remembers. Each appends its name to the file `ran` if it runs.
WORK = """
    leaselock run --once 'payments/Zoë 50%' -- echo payment >>ran
    leaselock run --once-per 3650d --timezone UTC nightly -- echo job >>ran
    echo in/item | leaselock each import -- printf '%s\\n' >>ran
    leaselock run --once --retention 1s expired -- echo expired >>ran
"""
EVERYTHING = ["payment", "job", "in/item", "expired"]
DAMAGED_RECORD = 78


def commands_in(heading):
    """Returns the inline commands in one section of incidents.md."""
    section = (ROOT / "docs/operate/incidents.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"`(leaselock .*?)`", section)


def timestamp():
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")


def forget_between(backup, restore):
    script = changed(FORGET_LOST_WORK, r"--arg backup \S+", f"--arg backup {backup}")
    return changed(script, r"--arg restore \S+", f"--arg restore {restore}")


class TwoHostsWithCopyingPrograms(TwoHosts):
    def prepare(self):
        self.export(RCLONE_S3_PROVIDER="Minio", RCLONE_S3_ENDPOINT=ENDPOINT, RCLONE_S3_ENV_AUTH="true")
        self.export(RCLONE_CONFIG_REMOTE_TYPE="s3", AWS_ENDPOINT_URL=ENDPOINT)


class TestMove(TwoHostsWithCopyingPrograms):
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
        self.first.run("bash", "-c", script.replace("OLD", old).replace("NEW", new))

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

    def test_second_backup_of_a_directory_needs_delete(self):
        old, backup, control = map(self.directory, ("old", "backup", "control"))

        def lock_in(store):
            return self.first.start("leaselock", "--store", store, "run", "report", "--", "true").code()

        for _ in range(2):
            expect(lock_in(old), 0, "a run before the backup")
            self.move("rsync -a --delete OLD/ NEW", "old", "backup")
            self.move("rsync -a OLD/ NEW", "old", "control")
        expect(
            [lock_in(backup), lock_in(control)], [0, DAMAGED_RECORD], "runs in the backups with and without --delete"
        )

    def test_repair_by_hand_after_a_restore_keeps_jobs_and_batches(self):
        store, folder = self.directory("restored"), self.first.folder / "restored"
        self.fill(store)
        self.first.run("leaselock", "--store", store, "run", "report", "--", "true")

        listing = self.first.run("leaselock", "-q", "--store", store, "ls", "--once", "--json")
        keys = [json.loads(line)["name"] for line in listing.splitlines()]
        for record in list(folder.rglob("*.lock#")):
            name = unquote(str(record.relative_to(folder))).removesuffix(".lock#")
            if not (name in keys or name.startswith("=jobs/") or name.endswith("/=batch")):
                shutil.rmtree(record)

        def knows_the_job():
            status = self.first.start("leaselock", "--store", store, "status")
            status.code()
            return "nightly" in status.printed()

        expect(self.json_of(store, "show", "report")["state"], "absent", "a plain lock after the repair")
        assert knows_the_job(), "status has lost the job"
        assert "1 succeeded" in self.first.run("leaselock", "--store", store, "show", "import"), "the batch is lost"
        expect(self.work_that_runs(store), ["expired"], "the work after the repair")

        shutil.rmtree(folder / "=jobs")
        assert not knows_the_job(), "status no longer needs the folder =jobs"

    def test_between_buckets(self):
        old, new = f"s3://{self.bucket}/old", f"s3://{self.bucket}/new"
        self.fill(old)
        self.move(COPY_BUCKET, f"remote:{self.bucket}/old", f"remote:{self.bucket}/new")
        assert "nightly" in self.first.run("leaselock", "--store", new, "status"), "status has lost the job"

        written, copied = (self.json_of(store, "show", "expired")["last_modified"] for store in (old, new))
        assert copied > written, "a copy no longer starts a retention anew"
        self.first.run("leaselock", "--store", new, "forget", "--force", "expired")
        expect(self.work_that_runs(new), ["expired"], "the work in the copy")

    def test_second_copy_between_buckets_sets_no_record_back(self):
        old, new = f"s3://{self.bucket}/old", f"s3://{self.bucket}/new"
        copy = COPY_BUCKET.replace("OLD", f"remote:{self.bucket}/old").replace("NEW", f"remote:{self.bucket}/new")
        failure = self.first.start("leaselock", "--store", old, "run", "--once", "pay", "--", "false")
        expect(failure.code(), 1, "a payment that fails")
        # Copy twice, because it must be safe to rerun an interrupted copy.
        for _ in range(2):
            self.first.run("bash", "-c", copy)
        self.first.run("leaselock", "--store", new, "run", "--once", "pay", "--", "true")

        code = self.first.start("bash", "-c", copy).code()
        expect(self.json_of(new, "show", "pay")["state"], "done", "the payment after a late copy")
        assert code != 0, "the late copy has not failed"

    @pytest.mark.parametrize("origin", ["move", "multipart upload"])
    @pytest.mark.parametrize("method", ["claim", "put_fenced", "update"])
    def test_each_change_of_an_object_from_rclone_reaches_its_backup(self, method, origin):
        """A move leaves rclone's mtime in the object's metadata. A multipart upload also leaves rclone's checksum."""
        store = leaselock.open(f"s3://{self.bucket}/new?{urlencode(MINIO)}", check=False)
        path, new = "state/watermark.json", f"remote:{self.bucket}/new"
        if origin == "move":
            self.request("PUT", f"old/{path}", b'{"day": 1}')
            self.move(COPY_BUCKET, f"remote:{self.bucket}/old", new)
        else:
            (self.first.folder / "upload").write_text('{"day": 1}')
            self.first.run("rclone", "copyto", "--s3-upload-cutoff", "0", "upload", f"{new}/{path}")

        def day_in_a_new_backup():
            # rclone now relies on Last-Modified, which may have only one-second resolution.
            second = int(time.time())
            self.first.run("rclone", "sync", f"{new}/state", "backup")
            wait_for("the next second", lambda: int(time.time()) > second)
            return json.loads((self.first.folder / "backup/watermark.json").read_text())["day"]

        for day in (2, 3, 4):
            content = json.dumps({"day": day}).encode()
            with store.lock("loader") as guard:
                if method == "claim":
                    claimed = guard.fence().claim(path)
                    expect(day_in_a_new_backup(), day - 1, "the backup after a claim")
                    claimed.put(content)
                elif method == "put_fenced":
                    guard.fence().put_fenced(path, content)
                else:
                    store.objects().update(path, lambda _, content=content: content)
            expect(day_in_a_new_backup(), day, "the backup after a change")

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
        # A plain hold on the same name makes the key's state stop showing its success.
        self.first.run("leaselock", "--store", old, "acquire", "--ttl", "1s", "payments/Zoë 50%")
        self.move(REPEAT_SUCCESSES.replace("payments/", ""), old, new)
        expect(self.work_that_runs(new), ["job", "expired"], "the work after a loop over the whole store")


class TestRepairs(TwoHostsWithCopyingPrograms):
    def open_store(self):
        return leaselock.open(f"s3://{self.bucket}/locks?{urlencode(MINIO)}", check=False)

    def output_of_failure(self, *command):
        job = self.first.start(*command)
        assert job.code() != 0, f"{command} has succeeded"
        return job.output()

    def test_payment_whose_record_was_replaced_is_not_repeated(self):
        pay = ["leaselock", "run", "--once", "pay", "--", "echo", "paid"]
        self.first.run(*pay)
        self.request("PUT", "locks/pay.lock", b"damaged")
        expect(self.first.start(*pay).code(), DAMAGED_RECORD, "a retry before the repair")

        for command in commands_in("A lock record is unreadable or deleted"):
            self.first.run("sh", "-c", re.sub("LOCK|KEY", "pay", command))
        expect(self.first.run(*pay), "", "a retry after the repair")

    @pytest.mark.parametrize("is_copied", [True, False], ids=["recipe", "control"])
    def test_item_whose_record_was_replaced_needs_its_escaped_key(self, is_copied):
        load = ["sh", "-c", "echo in/a.csv | leaselock each import -- printf '%s\\n'"]
        self.first.run(*load)
        self.request("PUT", "locks/import/in%3D2Fa.csv.lock", b"damaged")

        break_lock, mark_as_done, list_names = commands_in("A lock record is unreadable or deleted")
        [stored] = self.first.run("sh", "-c", list_names).split()
        key = stored if is_copied else "import/in/a.csv"
        self.first.run("sh", "-c", break_lock.replace("LOCK", stored))
        self.first.run("sh", "-c", mark_as_done.replace("KEY", key))
        expect(self.first.run(*load), "" if is_copied else "in/a.csv\n", "a rerun after the repair")

    def test_run_that_has_crashed_while_the_clock_of_the_store_was_ahead(self):
        clock = ShiftedClock(self.folder / "clock")
        self.export(LEASELOCK_STORE=f"file://{self.first.folder}/store", **clock.environment)
        job = ["leaselock", "run", "--once-per", "3650d", "--timezone", "UTC", "job", "--"]
        clock.skip(timedelta(days=3650))
        crashing = self.first.start(*job, "sh", "-c", "echo began; exec sleep 1000")
        crashing.runs_until("its work", lambda: "began" in crashing.printed())
        self.first.die()
        clock.skip(timedelta(days=-3650))
        assert "in the future" in self.output_of_failure(*job, "true")

        # --force replaces the operator's confirmation at the terminal.
        forget, remove = (f"{line.replace('KEY', 'job')} --force" for line in commands_in("A clock is wrong"))
        assert "is running it" in self.output_of_failure("sh", "-c", forget)
        self.first.run("sh", "-ec", f"{remove}; {forget}")
        expect(self.first.run(*job, "echo", "ran"), "ran\n", "the job after the repair")

    def test_deleting_restored_records_beside_a_file_that_is_not_json(self):
        store = self.open_store()
        store.lock("feed", payload={"cursor": 918}).acquire().release()
        store.semaphore("Zoë 50%", 2).acquire().release()
        with pytest.raises(ZeroDivisionError), store.lock("migrate"):
            _ = 1 / 0
        self.first.run("sh", "-ec", WORK.replace("1s", "1d"))
        self.request("PUT", "locks/uv.lock", b"version = 1\n")

        script = DELETE_RESTORED.replace("BUCKET/PREFIX", f"{self.bucket}/locks")
        assert "parse error" in self.output_of_failure("bash", "-c", script)
        (self.first.folder / "restored/uv.lock").unlink()
        self.first.run("bash", "-c", changed(script, r"(--include \S+)", r"\1 --exclude uv.lock"))

        expect(self.request("GET", "locks/uv.lock"), b"version = 1\n", "the other program's file")
        # Restart, as the runbook says. The old store would write from its snapshot for 10 s, and this MinIO lets a
        # conditional update recreate a deleted object.
        store = self.open_store()
        expect(store.lock("feed").inspect()["payload"], None, "the payload")
        with store.lock("migrate") as guard, store.semaphore("Zoë 50%", 8):
            expect(guard.previous, None, "the failed hold")
        expect([job["name"] for job in store.status()["jobs"]], ["nightly"], "the jobs")
        self.first.run("sh", "-ec", WORK)
        expect(lines(self.first.folder / "ran"), EVERYTHING, "the work before and after the repair")

    def test_work_that_a_restore_of_the_data_has_lost_runs_again_and_no_other(self):
        store, table = self.open_store(), "daily"
        days = ["mon", "tue", "None", "a/b c"]
        keys = ["load/wed", 'load/Zoë  50% \\n "*"', "load/not-null"]

        def rows():
            return self.request("GET", table).decode().splitlines()

        def append(row):
            self.request("PUT", table, "\n".join([*rows(), row]).encode())

        def load():
            store.each("load/7").run(days, append)
            for key in keys:
                store.once(key, trust_key=True).run(append, key)

        self.request("PUT", table, b"header")
        store.each("load/7").run(days[:1], append)
        backup = timestamp()
        self.first.run("rclone", "copy", f"remote:{self.bucket}", "backup")
        load()
        store.once("payments/1").run(int)
        complete = sorted(rows())

        self.first.run("rclone", "copy", "backup", f"remote:{self.bucket}")
        script = forget_between(backup, timestamp())
        load()
        expect(rows(), ["header", "mon"], "the rows without the repair")

        # The second round must not forget work that was redone in the first.
        for _ in range(2):
            self.first.run("bash", "-c", script)
            load()
            expect(sorted(rows()), complete, "the rows after the repair")
        expect(store.once("payments/1").inspect()["state"], "done", "a key outside the prefix")


#: Wrappers that fail if their command line matches the pattern in FAILS. The `aws` stub only logs its arguments.
FAILING_PROGRAMS = """
    fails() { [[ "$*" == $FAILS ]] && touch failed; }
    leaselock() { fails leaselock "$@" && return 69; command leaselock "$@"; }
    aws() { fails aws "$@" && return 1; echo "$*" >>aws-calls; }
"""
JQ_HAS_HALTED = 5


class TestLoops(TwoHosts):
    """Failures are injected at the first of two names, because a loop's exit code only reflects its last command."""

    def prepare(self):
        for name in ("old", "new", "restored"):
            (self.first.folder / name).mkdir()
        self.old, self.new = ((self.first.folder / name).as_uri() for name in ("old", "new"))
        self.export(LEASELOCK_STORE=self.old)
        self.repeat_successes = REPEAT_SUCCESSES.replace("OLD", self.old).replace("NEW", self.new)

    def pay(self):
        for number in (1, 2):
            self.first.run("leaselock", "run", "--once", f"payments/user-ana/{number}", "--", "true")

    def schedule(self):
        for number in (1, 2):
            self.first.run(
                "leaselock", "run", "--once-per", "3650d", "--timezone", "UTC", f"users/ana/{number}", "--", "true"
            )

    def exit_code(self, script, failing=""):
        code = self.first.start("bash", "-c", FAILING_PROGRAMS + script, FAILS=failing).code()
        if failing:
            (self.first.folder / "failed").unlink()  # Raises if the failure was never injected.
        return code

    def expect_failures(self, script, *patterns):
        for pattern in patterns:
            assert self.exit_code(script, pattern) != 0, f"the script hides a failure of {pattern}"
        expect(self.exit_code(script), 0, "the exit code of a repeat without a failure")

    def successes(self, store):
        listing = self.first.run("leaselock", "-q", "--store", store, "ls", "--once", "--json")
        return [key["name"] for key in map(json.loads, listing.splitlines()) if "done" in key]

    def test_moving_payments(self):
        self.pay()
        self.expect_failures(self.repeat_successes, "* ls *", "* run */1 *")
        expect(self.successes(self.new), ["payments/user-ana/1", "payments/user-ana/2"], "the successes")

    def test_moving_a_payment_whose_key_looks_like_a_missing_value(self):
        self.first.run("leaselock", "run", "--once", "--trust-key", "payments/null", "--", "true")
        self.pay()
        expect(self.exit_code(self.repeat_successes), 0, "the exit code")
        expect(self.successes(self.new), self.successes(self.old), "the successes")

    def test_moving_a_payment_whose_record_is_unreadable(self):
        old = f"s3://{self.bucket}/old"
        self.request("PUT", "old/payments/1.lock", b"damaged")
        expect(self.exit_code(self.repeat_successes.replace(self.old, old)), JQ_HAS_HALTED, "the exit code")

    def test_forgetting_lost_work(self):
        self.pay()
        # Without a prefix, a key can be mistaken for a command-line option.
        leaselock.open(self.old).once("--force").run(int)
        self.expect_failures(forget_between("2000", "3000").replace("load/", ""), "* ls *", "* forget */1")
        expect(self.successes(self.old), [], "the successes")

    def test_forgetting_lost_work_whose_record_is_unreadable(self):
        self.export(LEASELOCK_STORE=f"s3://{self.bucket}/old")
        self.request("PUT", "old/load/1.lock", b"damaged")
        expect(self.exit_code(FORGET_LOST_WORK), JQ_HAS_HALTED, "the exit code")

    def test_forgetting_lost_work_spares_a_success_that_comes_after_the_listing(self):
        self.first.run("leaselock", "run", "--once", "load/1", "--", "true")
        overtaken = """
            jq() { command jq "$@" >listed; leaselock -q forget --force load/1; leaselock run --once load/1 -- true; cat listed; }
        """
        expect(self.exit_code(overtaken + forget_between("2000", "3000")), 1, "the exit code")
        expect(self.successes(self.old), ["load/1"], "the successes")

    def test_erasing_payments(self):
        self.pay()
        self.expect_failures(ERASE_PAYMENTS, "* ls *", "* forget */1")
        expect(self.successes(self.old), [], "the successes")

    def test_erasing_jobs(self):
        self.schedule()
        # The third failure leaves a job retired but not yet forgotten.
        self.expect_failures(ERASE_JOBS, "* ls *", "* retire */1", "* forget */1")
        expect(self.successes(self.old), [], "the successes")

    @pytest.mark.parametrize("is_escaped", [True, False], ids=["recipe", "control"])
    def test_erasing_a_customer_whose_id_is_escaped(self, is_escaped):
        clock = ShiftedClock(self.folder / "clock")
        self.export(**clock.environment)
        customer = "ana+shop@example.com"
        stored = leaselock.escape(customer)
        self.first.run("leaselock", "run", f"users/{stored}", "--", "true")
        self.first.run("leaselock", "run", "--once", f"payments/user-{stored}/1", "--", "true")
        self.first.run(
            "leaselock", "run", "--once-per", "3650d", "--timezone", "UTC", f"users/{stored}/1", "--", "true"
        )

        typed = self.first.run("leaselock", "escape", customer).strip() if is_escaped else customer

        def run_for_her(script):
            return self.first.run("bash", "-c", script.replace("ana", typed))

        expect(bool(run_for_her(FIND_CUSTOMER)), is_escaped, "whether the first listing shows her payments")
        run_for_her(ERASE_PAYMENTS)
        run_for_her(ERASE_JOBS)
        clock.skip(timedelta(hours=2))
        expect(run_for_her(PRUNE_CUSTOMER).count("kept 0 objects"), 3, "the prunes that kept nothing")
        records = [path for path in (self.first.folder / "old").rglob("*.lock#") if "shop" in str(path)]
        expect(len(records), 0 if is_escaped else 4, "her records")

    def test_erasing_a_job_that_has_failed(self):
        clock = ShiftedClock(self.folder / "clock")
        self.export(**clock.environment)
        job = "leaselock", "run", "--once-per", "3650d", "--timezone", "UTC", "users/ana/1", "--", "false"
        expect(self.first.start(*job).code(), 1, "a job that fails")
        self.first.run("bash", "-c", ERASE_JOBS)
        clock.skip(timedelta(hours=2))
        self.first.run("bash", "-c", PRUNE_CUSTOMER)
        expect(list((self.first.folder / "old").rglob("*.lock#")), [], "her records")

    @pytest.mark.parametrize("has_run", [True, False])
    def test_erasing_a_job_that_has_a_cursor(self, has_run):
        clock = ShiftedClock(self.folder / "clock")
        self.export(**clock.environment)
        self.first.run("leaselock", "forget", "--force", "--cursor", "ana@example.com", "users/ana/1")
        if has_run:
            self.schedule()
        self.first.run("bash", "-c", ERASE_JOBS)
        clock.skip(timedelta(hours=2))
        self.first.run("bash", "-c", PRUNE_CUSTOMER)
        expect(list((self.first.folder / "old").rglob("*.lock#")), [], "her records")

    def test_erasing_needs_an_id(self):
        self.pay()
        assert self.exit_code(changed(ERASE_PAYMENTS, "payments ana", "payments ''")) != 0, "an empty ID is accepted"
        expect(len(self.successes(self.old)), 2, "the successes")

    def test_deleting_restored_records(self):
        for name, kind in [("a", "lock"), ("b", "lock"), ("paid", "once")]:
            (self.first.folder / f"restored/{name}.lock").write_text(json.dumps({"kind": kind, "nonce": "5f0c"}))
        # Another program's file can be present if the prefix is shared or too broad.
        (self.first.folder / "restored/Pipfile.lock").write_text(json.dumps({"default": {}}))
        self.expect_failures(DELETE_RESTORED, "* sync *", "* rm */a.lock", "* rm */b.lock", "* --recursive")
        deleted = {call.split()[2] for call in lines(self.first.folder / "aws-calls") if call.startswith("s3 rm")}
        expect(
            deleted, {f"s3://BUCKET/PREFIX/{name}" for name in ("a.lock", "b.lock", ".leaselock/")}, "what was deleted"
        )

        (self.first.folder / "restored/a.lock").write_text("damaged")
        assert self.exit_code(DELETE_RESTORED) != 0, "the script hides a failure of jq"

    def test_control_without_pipefail(self):
        self.pay()
        expect(self.exit_code(self.repeat_successes.replace("set -o pipefail", ""), "* ls *"), 0, "the exit code")
        expect(self.successes(self.new), [], "the successes")

    def test_control_with_a_loop_that_goes_on(self):
        self.pay()
        expect(self.exit_code(self.repeat_successes.replace("|| exit", ""), "* run */1 *"), 0, "the exit code")
        expect(self.successes(self.new), ["payments/user-ana/2"], "the successes")


def whole_seconds(timestamp):
    """Truncates a timestamp to whole seconds, as tar does."""
    return timestamp[: len("2027-01-01T00:00:00")]
