"""A mock of AWS Lambda, which serves its runtime API on the loopback interface.

Like Lambda, it freezes a function as soon as that has returned, and kills it at its time limit.

Lambda gives each function its own share of a processor, but a busy test host can keep one from running for longer than
the 0.2 s by which a call precedes its deadline. So at the limit, we let a function continue for as long as it's running
or waiting for a processor, and kill it as soon as it waits for anything else, such as the store or a timer.
"""

import contextlib
import json
import select
import signal
import socket
import time
import uuid
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from http.client import parse_headers
from pathlib import Path
from typing import Literal

from host import Host

#: We can't sample all threads at once, so one sample can miss a thread that wakes another and then sleeps.
IDLE_SAMPLES = 5
#: Seconds past the limit after which even a running function is killed.
LONGEST_STARVATION = 10


@dataclass(frozen=True)
class Result:
    """How an invocation ended. Lambda retries the event unless `end` is "response"."""

    end: Literal["response", "error", "killed"]
    #: The `errorType` that the runtime client reported.
    error_type: str = ""


class Function:
    """One instance of a function. `command` starts a runtime client, which loads the handler."""

    def __init__(self, host: Host, command: list[str | Path], **variables: str) -> None:
        self._api = RuntimeApi()
        host.site.callback(self._api.close)
        self.process = host.start(
            *command,
            AWS_LAMBDA_RUNTIME_API=self._api.address,
            AWS_LAMBDA_FUNCTION_NAME="example",
            AWS_LAMBDA_FUNCTION_VERSION="$LATEST",
            AWS_LAMBDA_FUNCTION_MEMORY_SIZE="128",
            **variables,
        )
        self.process.runs_until("the end of its initialisation", self._api.has_request)

    def invoke(self, event: object, time_limit: float) -> Result:
        self.process.send_signal(signal.SIGCONT)
        self.process.runs_until("its request for an event", self._api.has_request)
        deadline = self._api.send_event(event, time_limit)

        if not self._returns_by(deadline):
            self.process.kill()
            print(f"{event}: killed after {time_limit} s")
            return Result("killed")

        time_left = deadline - time.time()
        result, body = self._api.receive_result(lambda: self.process.send_signal(signal.SIGSTOP))
        print(f"{event}: {result.end} with {time_left:.3f} s of {time_limit} s left: {body}")
        if time_left < 0:
            warnings.warn(f"the host was so busy that we got a result {-time_left:.3f} s late", stacklevel=1)
        return result

    def _returns_by(self, deadline: float) -> bool:
        if self._api.has_request(timeout=max(0, deadline - time.time())):
            return True
        assert self.process.poll() is None, f"the function has crashed:\n{self.process.output()}"

        idle_samples = 0
        while idle_samples < IDLE_SAMPLES and time.time() < deadline + LONGEST_STARVATION:
            idle_samples = idle_samples + 1 if self._is_idle() else 0
            if self._api.has_request(timeout=0.002):
                return True
        return False

    def _is_idle(self) -> bool:
        """Returns whether all threads are asleep, rather than runnable or waiting for a disk."""
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            # The thread may have exited.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                state = (thread / "stat").read_text().rpartition(")")[2].split()[0]
                if state in ("R", "D"):
                    return False
        return True


class RuntimeApi:
    """The part of Lambda's runtime API through which a client fetches events and posts their results.

    It has no thread, and takes one request for each connection. So the kernel tells us whether a function has returned,
    however late we are to ask.
    """

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def close(self) -> None:
        self._listener.close()

    def has_request(self, timeout: float = 0) -> bool:
        return bool(select.select([self._listener], [], [], timeout)[0])

    def send_event(self, event: object, time_limit: float) -> float:
        """Answers the client's request for its next invocation, and returns the deadline in Unix time."""
        with self._listener.accept()[0] as connection:
            path, body = read_request(connection)
            assert path.endswith("/invocation/next"), f"the client has posted {body} to {path}"
            deadline_ms = int((time.time() + time_limit) * 1000)
            headers = {
                "Lambda-Runtime-Aws-Request-Id": uuid.uuid4(),
                "Lambda-Runtime-Deadline-Ms": deadline_ms,
                "Lambda-Runtime-Invoked-Function-Arn": "arn:aws:lambda:us-east-1:000000000000:function:example",
                "Lambda-Runtime-Trace-Id": f"Root={uuid.uuid4()}",
            }
            reply(connection, "200 OK", event, headers)
        return deadline_ms / 1000

    def receive_result(self, freeze: Callable[[], None]) -> tuple[Result, str]:
        """Returns the posted result and its body. Calls `freeze` before replying, so that nothing else can finish."""
        with self._listener.accept()[0] as connection:
            path, body = read_request(connection)
            freeze()
            reply(connection, "202 Accepted", {"status": "OK"}, {})
        if path.endswith("/error"):
            return Result("error", json.loads(body)["errorType"]), body
        assert path.endswith("/response"), f"the client has asked for {path}"
        return Result("response"), body


def read_request(connection: socket.socket) -> tuple[str, str]:
    """Returns the path and the body of an HTTP request."""
    with connection.makefile("rb") as stream:
        _, path, _ = stream.readline().decode().split()
        length = int(parse_headers(stream).get("Content-Length", 0))
        return path, stream.read(length).decode()


def reply(connection: socket.socket, status: str, body: object, headers: dict[str, object]) -> None:
    text = json.dumps(body)
    headers = headers | {"Content-Type": "application/json", "Content-Length": len(text), "Connection": "close"}
    lines = [f"HTTP/1.1 {status}", *(f"{name}: {value}" for name, value in headers.items()), "", text]
    connection.sendall("\r\n".join(lines).encode())
