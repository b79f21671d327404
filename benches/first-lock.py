#!/usr/bin/env python3
"""Times `leaselock run LOCK -- true` of several builds, in turns. Needs Linux.

    benches/first-lock.py OLD NEW                                  on your default store
    benches/first-lock.py OLD NEW --store "$LEASELOCK_TEST_MINIO"  on an emulator, 50 ms away

Processor time is user and system time of all processes of a run. The first run of each build does not count: it
creates the lock and checks the store.
"""

import argparse
import contextlib
import ctypes
import os
import queue
import re
import socket
import statistics
import subprocess
import sys
import threading
import time

PR_SET_CHILD_SUBREAPER = 36


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    options.add_argument("builds", nargs="+", metavar="BUILD", help="ratios refer to the first one")
    options.add_argument("--runs", type=int, default=30)
    options.add_argument("--processes", type=int, default=200, help="adds idle ones up to this number")
    options.add_argument("--store", metavar="URL", help="with an endpoint 127.0.0.1:PORT")
    options.add_argument("--delay", type=float, default=50, metavar="MS", help="added to each request")
    given = options.parse_args()

    environment = {name: value for name, value in os.environ.items() if not name.startswith("LEASELOCK_")}
    environment["LEASELOCK_CONFIG"] = ""
    if given.store:
        address = re.search(r"127\.0\.0\.1:(\d+)", given.store) or sys.exit("the store is not at 127.0.0.1")
        port = start_proxy(int(address[1]), given.delay / 1000)
        environment["LEASELOCK_STORE"] = given.store.replace(address[0], f"127.0.0.1:{port}")
    add_processes(given.processes - processes())
    # A process that outlives its parent counts too.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    commands = [[build, "run", f"first-lock-{number}", "--", "true"] for number, build in enumerate(given.builds)]
    rounds = [[measure(command, environment) for command in commands] for _ in range(1 + given.runs)]
    runs_of_builds = zip(*rounds[1:], strict=True)
    means = [[statistics.mean(values) for values in zip(*runs, strict=True)] for runs in runs_of_builds]
    print(f"means of {given.runs} runs, {processes()} processes, load {os.getloadavg()[0]:.1f}")
    print("processor ms  ratio   elapsed ms  ratio   page faults  build")
    for build, (processor, elapsed, faults) in zip(given.builds, means, strict=True):
        ratios = processor / means[0][0], elapsed / means[0][1]
        print(f"{processor:12.2f}  {ratios[0]:.3f} {elapsed:12.1f}  {ratios[1]:.3f} {faults:13.0f}  {build}")


def measure(command, environment):
    """Returns processor time and elapsed time in milliseconds, and the page faults."""
    quiet = [(os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0)]
    begun = time.perf_counter()
    _, status, usage = os.wait4(os.posix_spawn(command[0], command, environment, file_actions=quiet), 0)
    elapsed = time.perf_counter() - begun
    if status != 0:
        sys.exit(f"`{' '.join(command)}` exited with {os.waitstatus_to_exitcode(status)}")
    usages = [usage]
    with contextlib.suppress(ChildProcessError):
        while True:
            usages.append(os.wait3(0)[2])
    processor = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    return processor * 1000, elapsed * 1000, sum(usage.ru_minflt for usage in usages)


def processes():
    """Without zombies: those of the last call are about to go."""
    states = subprocess.check_output(["ps", "-e", "-o", "state="], text=True).split()
    return len(states) - states.count("Z")


def add_processes(count):
    """They read a pipe that closes when this script ends."""
    pipe, _ = os.pipe()
    subprocess.run(["sh", "-c", "exec 3<&0;" + "cat <&3 &" * count], stdin=pipe, check=True)


def start_proxy(port, delay):
    """Returns a port whose bytes reach `port` after `delay` seconds."""
    listener = socket.create_server(("127.0.0.1", 0))

    def accept():
        while True:
            client, _ = listener.accept()
            server = socket.create_connection(("127.0.0.1", port))
            forward(client, server, delay)
            forward(server, client, 0)

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


def forward(source, sink, delay):
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    in_flight = queue.SimpleQueue()

    def receive():
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                in_flight.put((time.perf_counter() + delay, data))
        in_flight.put(None)

    def send():
        with contextlib.suppress(OSError):
            for due, data in iter(in_flight.get, None):
                time.sleep(max(0, due - time.perf_counter()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    for work in receive, send:
        threading.Thread(target=work, daemon=True).start()


main()
