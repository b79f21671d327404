"""The Python equivalent of worker.sh."""

import os
import sys
import threading
import time

import leaselock

store = leaselock.open(os.environ["LEASELOCK_STORE"])


def hold(name):
    try:
        with store.lock(name) as guard:
            lost = threading.Event()
            guard.on_lost(lambda _reason: lost.set())
            print(guard.token, flush=True)
            lost.wait()
    except leaselock.Lost:
        print("lost")


def once(name):
    store.once(name).run(print, "working")


def count(name, path, rounds):
    with open(path, "a") as log:
        for _ in range(int(rounds)):
            with store.lock(name) as guard:
                print(guard.token, file=log, flush=True)
                time.sleep(0.05)
                print(guard.token, file=log, flush=True)


{"hold": hold, "once": once, "count": count}[sys.argv[1]](*sys.argv[2:])
