"""Simulated hosts for testing real programs. A host is a set of processes with its own directory and store."""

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
    """Owns one test's hosts, and anything else to clean up when the test ends. Created by the `site` fixture."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.hosts = folder, []

    def print_logs(self):
        """Prints the end of the output of recent jobs on the newest hosts, skipping jobs that succeeded."""
        print(f"All logs are in {self.folder}")
        for host in self.hosts[-5:]:
            for job in [job for job in host.jobs if job.returncode != 0][-5:]:
                print(f"-- {job.args} on {host.folder.name} has ended with {job.returncode}")
                print(*job.output().splitlines()[-20:], sep="\n")


class Job(subprocess.Popen):
    """A process in its own session. Its output goes to files, so the test can read it at any time."""

    def __init__(self, host, command, variables):
        self.stdout_file, self.stderr_file = (host.folder / f"{len(host.jobs)}.{name}" for name in ("out", "err"))
        with self.stdout_file.open("w") as stdout, self.stderr_file.open("w") as stderr:
            streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
            super().__init__(command, env=host.env | variables, cwd=host.folder, start_new_session=True, **streams)

    def printed(self):
        """Returns stdout so far."""
        return self.stdout_file.read_text(errors="replace")

    def output(self):
        """Returns stdout so far, followed by stderr."""
        return self.printed() + self.stderr_file.read_text(errors="replace")

    def code(self):
        return self.wait(PATIENCE)

    def runs_until(self, what, condition):
        wait_for(what, lambda: condition() or self.poll() is not None)
        assert condition(), f"the job ended with {self.returncode} before {what}"
        return self


class Host:
    """A simulated host. Its jobs get only the environment variables in `env`, and are killed when the test ends."""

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
        """Returns the processes of this host's jobs, including orphans."""
        found = set()
        for pid in psutil.pids():
            with contextlib.suppress(psutil.Error):
                process = psutil.Process(pid)
                if process.environ().get("HOME") == str(self.folder):
                    found.update([process, *process.children(recursive=True)])
        return found

    def die(self):
        """Kills all of the host's processes as a power failure would, so that none sees another exit."""
        for sent in (signal.SIGSTOP, signal.SIGKILL):
            # Kill children first. A parent's death orphans their process group, which Linux then wakes with SIGCONT.
            for process in sorted(self.processes(), key=count_ancestors, reverse=sent == signal.SIGKILL):
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.send_signal(sent)
        for job in self.jobs:
            # `processes` can miss a server that overwrote its environment with a process title, or switched users.
            job.kill()
            job.wait()
