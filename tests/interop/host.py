"""Hosts for tests of real programs. A host is a set of processes, with a folder and a store of their own."""

import contextlib
import os
import signal
import subprocess

import psutil

from checks import LEASELOCK, PATIENCE, expect, wait_for


def lives(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def count_ancestors(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return len(process.parents())
    return 0


class Site(contextlib.ExitStack):
    """The hosts of one test, and whatever else has to end with it. The fixture `site` makes one."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.hosts = folder, []

    def print_logs(self):
        """Shows what the last jobs of the last hosts have printed, apart from those that have succeeded."""
        print(f"All logs are in {self.folder}")
        for host in self.hosts[-5:]:
            for job in [job for job in host.jobs if job.returncode != 0][-5:]:
                print(f"-- {job.args} on {host.folder.name} has ended with {job.returncode}")
                print(*job.output().splitlines()[-20:], sep="\n")


class Job(subprocess.Popen):
    """A process in a session of its own. Its output goes to files, where the test can read it at any time."""

    def __init__(self, host, command, variables):
        self.stdout_file, self.stderr_file = (host.folder / f"{len(host.jobs)}.{name}" for name in ("out", "err"))
        with self.stdout_file.open("w") as stdout, self.stderr_file.open("w") as stderr:
            streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
            super().__init__(command, env=host.env | variables, cwd=host.folder, start_new_session=True, **streams)

    def printed(self):
        """Its stdout so far."""
        return self.stdout_file.read_text(errors="replace")

    def output(self):
        """Its stdout so far, and then its stderr."""
        return self.printed() + self.stderr_file.read_text(errors="replace")

    def code(self):
        return self.wait(PATIENCE)

    def runs_until(self, what, condition):
        wait_for(what, lambda: condition() or self.poll() is not None)
        assert condition(), f"the job ended with {self.returncode} before {what}"
        return self


class Host:
    """Its jobs get only the variables in `env`, and are killed at the end of the test."""

    def __init__(self, site, name=None, variables=None):
        self.site, self.jobs = site, []
        self.folder = site.folder / (name or f"host-{len(site.hosts)}")
        self.folder.mkdir(mode=0o700)
        (self.folder / "store").mkdir()
        self.env = {
            "PATH": f"{LEASELOCK.parent}:{os.environ['PATH']}",
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": f"file://{self.folder}/store",
            **(variables or {}),
            **dict.fromkeys(("HOME", "XDG_RUNTIME_DIR", "TMPDIR"), str(self.folder)),
        }
        site.hosts.append(self)
        site.callback(self.die)

    def start(self, *command, **variables):
        job = Job(self, [str(word) for word in command], variables)
        self.jobs.append(job)
        return job

    def run(self, *command, **variables):
        """Runs a command that must succeed, and returns its stdout."""
        job = self.start(*command, **variables)
        expect(job.code(), 0, f"the exit code of {job.args}")
        return job.printed()

    def processes(self):
        """The processes of its jobs, including orphans."""
        found = set()
        for pid in psutil.pids():
            with contextlib.suppress(psutil.Error):
                process = psutil.Process(pid)
                if process.environ().get("HOME") == str(self.folder):
                    found.update([process, *process.children(recursive=True)])
        return found

    def die(self):
        """As in a power failure, no process sees the end of another."""
        for sent in (signal.SIGSTOP, signal.SIGKILL):
            # Children die first. The death of a parent orphans their process group, which Linux then wakes with CONT.
            for process in sorted(self.processes(), key=count_ancestors, reverse=sent == signal.SIGKILL):
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.send_signal(sent)
        for job in self.jobs:
            # A server may have overwritten its variables with a title, or have become another user.
            job.kill()
            job.wait()
