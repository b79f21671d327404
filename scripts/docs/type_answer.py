#!/usr/bin/env python3
"""Runs a command in a terminal, and answers its prompt, so that a page's transcript can show both.

type_answer.py END-OF-PROMPT ANSWER COMMAND…
"""

import contextlib
import os
import pty
import subprocess
import sys


def main(prompt: str, answer: str, *command: str) -> int:
    keyboard, terminal = pty.openpty()
    environment = os.environ | {"TERM": "dumb"}
    process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=environment)
    os.close(terminal)

    screen = b""
    # On Linux, reading fails once the command has closed the terminal.
    with contextlib.suppress(OSError):
        while text := os.read(keyboard, 4096):
            screen += text
            if screen.endswith(prompt.encode()):
                os.write(keyboard, f"{answer}\n".encode())
    print(screen.decode().replace("\r\n", "\n"), end="")
    return process.wait()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
