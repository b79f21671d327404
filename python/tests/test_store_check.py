"""The first use of a new prefix waits for the store check, which doesn't count towards any caller's timeout."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import leaselock
from conftest import BEYOND_STALL, PATIENCE, url_on
from slow_link import slow_link


def test_threads_outlast_a_slow_check_of_ministack(tmp_path):
    has_check_begun = threading.Event()
    may_check_go_on = threading.Event()

    def hold_up(request):
        if request.startswith(b"PUT") and b"/.leaselock/" in request:
            has_check_begun.set()
            may_check_go_on.wait(PATIENCE)

    def lock():
        with store.lock("x", timeout=BEYOND_STALL):
            return "locked"

    def once():
        return store.once("y", timeout=BEYOND_STALL).run(lambda: "done")

    with slow_link(url_on("ministack", tmp_path), hold_up) as url, ThreadPoolExecutor(6) as pool:
        store = leaselock.open(url)
        calls = [pool.submit(work) for work in [lock, once] * 3]
        assert has_check_begun.wait(PATIENCE)
        # A real store uses the real clock, so sleeping is the only way to make the check outlast the timeouts.
        time.sleep(BEYOND_STALL + 1)
        may_check_go_on.set()
        assert [call.result() for call in calls] == ["locked", "done"] * 3
