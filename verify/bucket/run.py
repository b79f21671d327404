#!/usr/bin/env python3
"""Tests the bucket in LEASELOCK_TEST_BUCKET, under a fresh prefix. `./test bucket URL` calls this three times:

    announce    refuses what cannot be the URL of a bucket, and says what a run sends; needs no build
    connect     sends one listing, to try the credentials; needs only the command
    run TESTS   runs all parts, deletes their objects and prints the report; TESTS is the program of tests/it

Each part runs as a separate program. We redact its output, because store errors can quote a key or a signed URL. The
report never quotes errors.

Exits with 1 if a part fails or objects are left behind, and with 130 if a signal interrupts the parts. Once the cleanup
has begun, signals are ignored and the run goes on to print its report.
"""

import contextlib
import dataclasses
import datetime
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = ROOT / "target/debug"
REPORT = ROOT / "target/bucket-report.md"
SCHEMES = ["s3", "s3a", "gs", "az", "azure", "adl", "abfs", "abfss", "https"]

# An estimate, with a margin. `./test bucket-rehearsal` checks it against the request counts of actual runs.
REQUESTS = 15_000
# The price of writes and listings, the most expensive requests. `announce` cites the source.
DOLLARS_PER_REQUEST = 0.005 / 1000

CROWD_SIZE = 16
CHAOS_SECONDS = 75
CONFORMANCE_TESTS_AT_ONCE = 4
# A program counts as hung after TIME_LIMIT seconds, and then has TERM_TIMEOUT seconds to exit after SIGTERM. Chaos
# needs up to 65 s to stop its own processes. The cleanup ignores SIGTERM (see `clean`), so if it hangs, it's killed
# after TIME_LIMIT + TERM_TIMEOUT.
TIME_LIMIT = 600
TERM_TIMEOUT = 70
# The signals that end the test early.
INTERRUPTIONS = (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP)

# Conformance tests that can fail even on a fit store, each with the reason.
SKIPPED_TESTS = {
    "lease_without_auto_renewal_lasts_while_it_is_renewed": "stops its clock, so a throttled write would wait for ever",
}
LEFT_OUT = """\
- Network faults and restarts of the store, because no proxy can read the encrypted connections to a real bucket.
- Leases shorter than 6 s and renewals more often than about every 2 s, because an object may take one write a second.
- Clocks that are more than 5 s off, under which temporary credentials could seem to have expired.
- Pruning during chaos, and the limit on the wait after a crash.
- Clients on several hosts or in several regions, which `leaselock doctor --meet` tests."""


class Interrupted(Exception):
    """Raised after a signal asks us to stop."""


class Unusable(Exception):
    """Raised to skip the remaining parts. The message goes into the report."""


@dataclasses.dataclass
class Output:
    """A finished program's exit code and output, with secrets redacted."""

    code: int
    stdout: str
    stderr: str


@dataclasses.dataclass
class Section:
    """The result of one part: "passed", "measured", "FAILED" or "not run", and the details in Markdown."""

    result: str
    text: str = ""


def main():
    url = os.environ.get("LEASELOCK_TEST_BUCKET", "")
    # Validate the URL on every call. If it contained a `#`, our folder would be appended to the fragment instead of the
    # prefix, and the tests would write and delete among the user's own objects.
    if not re.fullmatch(rf"({'|'.join(SCHEMES)})://[^/?#\s]+[^#]*", url):
        return refuse_url()

    match sys.argv[1:]:
        case ["announce"]:
            return announce()
        case ["connect"]:
            return Run(url).connect()
        case ["run", tests]:
            return Run(url).test(tests)
    sys.exit(__doc__)


def refuse_url():
    # Don't echo the URL: a mistyped one could have a secret anywhere in it.
    say("usage: ./test bucket URL")
    say("The URL must name a bucket, as in s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.")
    say("To test a directory, use `leaselock doctor`.")
    return os.EX_USAGE


def announce():
    say(
        f"This test sends up to about {REQUESTS:,} requests in about five minutes, after its build.\n"
        f"They cost about ${REQUESTS * DOLLARS_PER_REQUEST:.2f} if all are priced as writes to S3 Standard in us-east-1: "
        f"${DOLLARS_PER_REQUEST * 1000:g} for 1,000,\n"
        "by AWS's price list of 2026-11-21 (https://aws.amazon.com/s3/pricing/). Other clouds, regions and\n"
        "storage classes differ. It writes only below a new folder leaselock-test-…, and deletes its objects\n"
        "at the end, also after Ctrl-C."
    )
    return 0


class Run:
    """One test run against the bucket, under its own prefix."""

    def __init__(self, url):
        self.folder = f"leaselock-test-{secrets.token_hex(16)}"
        location, mark, options = url.partition("?")
        self.url = f"{location.rstrip('/')}/{self.folder}{mark}{options}"
        self.secrets = secrets_in(url, os.environ)
        self.is_interrupted = False
        self.wants_bare_etags = False

        # Drop the user's leaselock settings, which could select another store or break the tests' assumptions.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("LEASELOCK_")}
        # Make credential paths absolute, because chaos runs its commands in a temporary directory.
        for name, value in os.environ.items():
            if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "SSL_")) and is_path_variable(name, value):
                self.environment[name] = os.path.abspath(value)
        # Pass the URL in the environment. As an argument, its secrets would be visible to every user on the host.
        self.environment.update(LEASELOCK_TEST_BUCKET=self.url, LEASELOCK_STORE=self.url, LEASELOCK_CONFIG="")

        for number in INTERRUPTIONS:
            # Under nohup, keep ignoring SIGHUP.
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self.on_signal)

    def on_signal(self, _number, _frame):
        # Only set a flag. An exception raised here could land between starting a program and recording it.
        self.is_interrupted = True

    def connect(self):
        # Remove the old report. If this run ended early, another store's report could be mistaken for this one's.
        REPORT.unlink(missing_ok=True)
        try:
            listing = self.call([PROGRAMS / "leaselock", "ls"])
        except Interrupted:
            return 130
        if listing.code != 0:
            say("The bucket cannot be listed, so the test has not begun, and has written nothing.")
        return listing.code

    def test(self, tests):
        parts = {
            "Check of the store": self.check_store,
            "Differences from the profile": lambda: self.measure("profile"),
            "Latencies": lambda: self.measure("latencies"),
            "Stalls": lambda: self.measure("stalls"),
            "Writes to one object": lambda: self.measure("write-limit"),
            "Conformance tests": lambda: self.run_conformance(tests),
            "Crowds": self.run_crowds,
            "Chaos": self.run_chaos,
        }
        sections = {title: Section("not run") for title in parts}
        say(f"Testing below the folder {self.folder}. If this process is killed, delete that folder.")
        try:
            for title, part in parts.items():
                say(f"-- {title}")
                try:
                    sections[title] = part()
                except Unusable as error:
                    sections[title] = Section("FAILED", str(error))
                    break
        except Interrupted:
            say("Interrupted.")
        finally:
            sections["Cleanup"] = self.clean()

        report = write_report(self.url.partition(":")[0], sections)
        REPORT.write_text(report)
        say(f"The report is also in {REPORT.relative_to(ROOT)}.\n")
        say(report, file=sys.stdout)
        if self.is_interrupted:
            return 130
        return int(any(section.result == "FAILED" for section in sections.values()))

    # --- the parts -----------------------------------------------------------

    def check_store(self):
        doctor = self.call([PROGRAMS / "leaselock", "doctor", "--json"])
        diagnosis = json.loads(doctor.stdout) if doctor.stdout else {"fit": False, "findings": [], "features": []}
        findings = diagnosis["findings"]
        table = "| step of `leaselock doctor` | result |\n| --- | --- |\n"
        for finding in findings:
            if finding["verdict"] == "passed":
                table += f"| {finding['check']} | {finding['seen']} |\n"
            else:
                # Keep `seen` out of the report. It may be a store error that names accounts and hosts.
                say(f"{finding['check']}: {finding['seen']}")
                risk = f"; risk: {finding['consequence']}" if finding["consequence"] else ""
                table += f"| {finding['check']} | **{finding['verdict']}**{risk} |\n"
        for support in diagnosis["features"]:
            status = support["status"] if support["status"] == "works" else f"**{support['status']}**"
            table += f"| {support['feature'].replace('_', ' ')} | {status} |\n"

        if not diagnosis["fit"]:
            raise Unusable(table)
        if not any(finding["check"] == "delete it" and finding["verdict"] == "passed" for finding in findings):
            raise Unusable(f"{table}\nThe other parts could not have deleted their objects.")
        self.wants_bare_etags = any("without its quotes" in finding["seen"] for finding in findings)
        return Section("passed", table)

    def skipped_for_bare_etags(self):
        """Returns the result for a part that bypasses the store check, and so can't adapt to unquoted ETags."""
        return Section("not run", "This part sends ETags with their quotes, which this store does not accept.")

    def measure(self, what):
        if self.wants_bare_etags:
            return self.skipped_for_bare_etags()
        measurement = self.call([PROGRAMS / "leaselock-bucket", what])
        return Section("measured" if measurement.code == 0 else "FAILED", measurement.stdout)

    def run_conformance(self, tests):
        if self.wants_bare_etags:
            return self.skipped_for_bare_etags()
        listed = self.call([tests, "--list", "--ignored", "conformance::bucket::"])
        paths = {name: module + name for module, name in re.findall(r"(\S+::)(\w+): test", listed.stdout)}
        names = [name for name in paths if name not in SKIPPED_TESTS]

        # Run each test in its own process, as nextest does.
        commands = [[tests, "--ignored", "--exact", paths[name]] for name in names]
        outputs = self.call_all(commands, at_once=CONFORMANCE_TESTS_AT_ONCE)
        failed = [name for name, output in zip(names, outputs, strict=True) if "ok. 1 passed" not in output.stdout]
        lines = [f"{len(names) - len(failed)} of {len(names)} tests passed.\n"]
        lines += [f"- **Failed:** `{name}`" for name in failed]
        lines += [f"- Left out: `{name}` {reason}." for name, reason in SKIPPED_TESTS.items()]
        return Section("passed" if names and not failed else "FAILED", "\n".join(lines))

    def run_crowds(self):
        script = ROOT / "benches/crowds/real.py"
        crowds = self.call([sys.executable, script, "--bucket", "--size", str(CROWD_SIZE), "--limit", "180"])
        return Section("passed" if crowds.code == 0 else "FAILED", f"```text\n{crowds.stdout}```")

    def run_chaos(self):
        options = ["--store", "bucket", "--seconds", str(CHAOS_SECONDS), "--command", PROGRAMS / "leaselock"]
        chaos = self.call([PROGRAMS / "leaselock-chaos", *options])
        # The first two paragraphs of the output are the table and its legend.
        table = "\n\n".join(chaos.stdout.split("\n\n")[:2])
        # Cut the line before the restart count, since a real bucket is never restarted.
        counts = "".join(re.findall(r"^bucket: (.*); 0 restarts", chaos.stdout, re.MULTILINE))
        text = f"Processes were killed and frozen for {CHAOS_SECONDS} s: {counts}.\n\n```text\n{table}\n```"
        # Violations quote the CLI's logs, which may name the bucket, so the report only says that there were some. The
        # exception is "proves nothing", which means that the run was too quiet to test anything.
        for missing in re.findall(r"^VIOLATION bucket: proves nothing: (no [a-z ]+)$", chaos.stdout, re.MULTILINE):
            text += f"\n\nThe run proves nothing, because it had {missing}."
        if re.search(r"^VIOLATION (?!bucket: proves nothing)", chaos.stdout, re.MULTILINE):
            text += "\n\nA guarantee was violated. The messages before the report say which."
        return Section("passed" if chaos.code == 0 else "FAILED", text)

    def clean(self):
        # A new program is briefly in our process group before it gets its own session. Ctrl-C could kill the cleanup in
        # that window, unless it inherits SIG_IGN for these signals. We don't restore our handlers afterwards, since
        # only the report remains.
        for number in INTERRUPTIONS:
            signal.signal(number, signal.SIG_IGN)

        say("-- Cleanup")
        cleanup = self.call([PROGRAMS / "leaselock-bucket", "clean"], is_interruptible=False)
        if cleanup.code != 0:
            return Section("FAILED", f"Objects may be left below the folder `{self.folder}`. Please delete them.")
        return Section("passed", f"The test {cleanup.stdout.strip()}, and its folder is empty.")

    # --- running programs ----------------------------------------------------

    def call(self, command, is_interruptible=True):
        return self.call_all([command], at_once=1, is_interruptible=is_interruptible)[0]

    def call_all(self, commands, at_once, is_interruptible=True):
        """Runs the commands, prints the output of those that fail, and returns all outputs.

        No program is left running, even after an exception.
        """
        programs = []
        try:
            while True:
                if self.is_interrupted and is_interruptible:
                    raise Interrupted
                running = [program for program in programs if program.is_running()]
                if len(programs) < len(commands) and len(running) < at_once:
                    programs.append(Program(commands[len(programs)], self.environment))
                    continue
                if not running:
                    break
                for program in running:
                    if time.monotonic() > program.deadline:
                        say(f"Stopping a program that has not ended in {TIME_LIMIT} s.")
                        program.stop()
                time.sleep(0.05)
        finally:
            for program in programs:
                program.stop()

        outputs = [program.output(self.secrets) for program in programs]
        for output in outputs:
            if output.code != 0:
                say((output.stdout + output.stderr).strip())
        return outputs


class Program:
    """A program running in its own session, so that Ctrl-C reaches only us and we decide when to stop it."""

    def __init__(self, command, environment):
        self.deadline = time.monotonic() + TIME_LIMIT
        self.stdout = tempfile.TemporaryFile()
        self.stderr = tempfile.TemporaryFile()
        self.process = subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self.stdout,
            stderr=self.stderr,
            start_new_session=True,
        )

    def is_running(self):
        if self.process.returncode is None and self.process.poll() is not None:
            self.kill_leftovers()
        return self.process.returncode is None

    def kill_leftovers(self):
        """Kills every process that remains in the program's session.

        If chaos crashes or is killed, its contenders survive in their own process groups and would write after the
        cleanup. They stay in its session, whose id can't be reused while any of them is alive.
        """
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(int(entry.name)) == self.process.pid:
                    os.kill(int(entry.name), signal.SIGKILL)

    def stop(self):
        for number in (signal.SIGTERM, signal.SIGKILL):
            if self.is_running():
                os.killpg(self.process.pid, number)
            deadline = time.monotonic() + TERM_TIMEOUT
            while self.is_running() and time.monotonic() < deadline:
                time.sleep(0.05)

    def output(self, known_secrets):
        def read(file):
            with file:
                file.seek(0)
                return without_secrets(file.read().decode(errors="replace"), known_secrets)

        return Output(self.process.returncode, read(self.stdout), read(self.stderr))


def is_path_variable(name, value):
    """Whether the variable holds a path. Checks the name too, since a profile or account may share a file's name."""
    endings = ("_FILE", "_PATH", "_DIR", "_BUNDLE", "_CREDENTIALS", "_SERVICE_ACCOUNT")
    return name.endswith(endings) and os.path.exists(value)


def secrets_in(url, environment):
    """Returns the values of URL options and environment variables whose names suggest a secret, longest first."""
    options = [option.partition("=")[::2] for option in url.partition("?")[2].split("&")]
    found = set()
    for name, value in [*options, *environment.items()]:
        if re.search("key|secret|token|password|sas|sig|connection_string", name, re.IGNORECASE):
            found |= {value, unquote(value)}
    # Skip short values such as `true`, which would also match ordinary words.
    return sorted((value for value in found if len(value) >= 8), key=len, reverse=True)


def without_secrets(text, known_secrets):
    for secret in known_secrets:
        text = text.replace(secret, "…")
    # Credentials can also come from files and token services, so we don't know them all. They appear in errors as part
    # of a signed URL, or when S3 rejects a signature and echoes the request.
    text = re.sub(r"(?i)\b(sig|signature|credential|security-token)([=:])[^&\s<\"\\]+", r"\1\2…", text)
    return re.sub(r"<(AWSAccessKeyId|SignatureProvided|CanonicalRequestBytes|Token-0)>[^<]*", r"<\1>…", text)


def write_report(scheme, sections):
    version = subprocess.run([PROGRAMS / "leaselock", "--version"], capture_output=True, text=True, check=True).stdout
    today = datetime.datetime.now(datetime.UTC).date()
    lines = [
        f"## `./test bucket {scheme}://…` on {today}",
        "",
        f"{version.strip()}{describe_commit()}. The store, its region, and where the test ran: *please fill in*.",
    ]
    for title, section in sections.items():
        lines += ["", f"### {title}: {section.result}"]
        if section.text:
            lines += ["", section.text.strip()]
    lines += ["", "### Left out", "", LEFT_OUT]
    return "\n".join(lines) + "\n"


def describe_commit():
    try:
        commit = subprocess.check_output(
            ["git", "describe", "--always", "--dirty"], cwd=ROOT, stderr=subprocess.DEVNULL
        )
    except (OSError, subprocess.CalledProcessError):
        return ""
    return f", commit {commit.decode().strip()}"


def say(text, file=sys.stderr):
    # Ignore write errors. The cleanup must still run after a hangup, or after Ctrl-C has killed `tee`.
    with contextlib.suppress(OSError):
        print(text, file=file, flush=True)


if __name__ == "__main__":
    sys.exit(main())
