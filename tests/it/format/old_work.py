"""Keys and scheduled jobs, for the scripts that write the old stores."""

import json
import subprocess
import sys
import time

from old_bucket import Cli, download, wait_until

FAIL = ["sh", "-c", "echo 'no such table' >&2; echo '^^^' >&2; exit 3"]
PERIOD_SECONDS = 10


def load(cli: Cli, job: str, *command: str, expect: int = 0) -> None:
    cli.call("run", "--once-per", f"{PERIOD_SECONDS}s", "--keep-stderr", job, "--", *command, expect=expect)


def leave(cursor: int) -> list[str]:
    return ["sh", "-c", f'echo {cursor} >"$LEASELOCK_CURSOR_FILE"']


def wait_for_next_period() -> None:
    time.sleep(PERIOD_SECONDS - time.time() % PERIOD_SECONDS + 0.5)


def once(cli: Cli, key: str, *command: str, fingerprint: str | None = None, expect: int = 0) -> None:
    cli.call(*run_once(key, fingerprint), "--", *command, expect=expect)


def crash(cli: Cli, key: str, *, fingerprint: str | None = None, ttl: str = "1h") -> None:
    """Starts a run, and kills all its processes, as if their host had died. A watchdog would release the key."""
    host = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    run = cli.command(*run_once(key, fingerprint), "--ttl", ttl, "--", "sleep", "1h")
    with subprocess.Popen([*host, *run], stdout=sys.stderr) as process:
        try:
            wait_until(lambda: json.loads(download(f"{key}.lock")["body"])["holders"])
        finally:
            process.kill()


def run_once(key: str, fingerprint: str | None) -> list[str]:
    options = [] if fingerprint is None else ["--fingerprint", fingerprint]
    return ["run", "--once", *options, key]
