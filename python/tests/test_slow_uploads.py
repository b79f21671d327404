"""A large upload may take a quarter of an hour, but a caller that gives up doesn't have to wait for it."""

import signal
import subprocess
import sys
import threading

import pytest

from conftest import PATIENCE, unix_only, url_on
from slow_link import slow_link

OPEN = "import asyncio, sys, leaselock\nstore = leaselock.open(sys.argv[1], check=False)\n"
BLOCKING = """
with store.lock("x"):
    store.objects().put_new("part", bytes(9_000_000))
"""
# On Ctrl-C, asyncio cancels the task.
CANCELLED = """
async def upload():
    async with store.lock("x"):
        await store.objects().put_new_async("part", bytes(9_000_000))

asyncio.run(upload())
"""


@unix_only
@pytest.mark.parametrize("program", [BLOCKING, CANCELLED], ids=["blocking", "cancelled"])
def test_ctrl_c_ends_a_process_during_a_slow_upload(program, tmp_path):
    has_begun = threading.Event()

    def trickle(piece):
        # Keep the upload moving, or the kernel would close its connection.
        if piece.endswith(bytes(1000)):
            has_begun.set()
            threading.Event().wait(2)

    with slow_link(url_on("ministack", tmp_path), trickle) as url:
        with subprocess.Popen([sys.executable, "-c", OPEN + program, url]) as process:
            try:
                assert has_begun.wait(PATIENCE)
                process.send_signal(signal.SIGINT)
                assert process.wait(PATIENCE) == -signal.SIGINT
            finally:
                process.kill()
