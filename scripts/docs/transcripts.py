"""Compares the output that a page shows with the output of a real run."""

import getpass
import re
import socket

#: Patterns for text that varies between runs. Both sides are normalised with these before comparing. Small integers
#: aren't included, because exit codes and counts must match. If one does vary, the page writes `...` instead.
VARYING = [
    (r"file://[^\s\"',)]+", "STORE"),
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?(\.\d+)?(Z|[+-]\d\d:\d\d)?", "TIME"),
    (r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?", "TIME"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{32,}\b", "ID"),
    (r"\b(\d+(\.\d+)? ?(ms|µs|us|s|m|h|d)\b ?)+", "DURATION "),
    (r"\bpid \d+", "pid NUMBER"),
    (r"\d+\.\d+|\d{4,}", "NUMBER"),
    (r"\bweb-\d\b", "HOST"),
    # Column widths depend on their contents.
    (r"[ \t]+", " "),
]


def commands_of(transcript):
    """Splits a transcript into pairs of a command and the output shown below it."""
    steps = []
    continues = False
    for line in transcript.splitlines(keepends=True):
        if continues:
            steps[-1][0] += line
        elif line.startswith("$ "):
            steps.append([line[2:], ""])
        elif steps:
            steps[-1][1] += line
            continue
        else:
            raise ValueError("a transcript must begin with a line '$ COMMAND'")
        continues = line.endswith("\\\n")
    return steps


def as_pages_show_it(output, home):
    """Replaces the real home directory, user and host with those in the pages: user ana on host web-1."""
    output = output.replace(str(home), "/home/ana")
    # The host or user name may be an ordinary word, so replace it only where it identifies a holder.
    user, host = re.escape(getpass.getuser()), re.escape(socket.gethostname())
    output = re.sub(rf"\b{user}(?= \(|@)|(?<=[\"']){user}(?=[\"'])", "ana", output)
    output = re.sub(rf"(?<=[(@\"']){host}\b|(?<=\bon ){host}\b|(?<=  ){host}\b", "web-1", output)
    # Drop Bash's reports of killed jobs, which appear at unpredictable times.
    return re.sub(r"(?m)^bash: line \d+: +\d+ (Killed|Terminated).*\n", "", output)


def normalized_lines(text):
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return [line.strip() for line in text.splitlines() if line.strip()]


def unfolded(text):
    """Joins each wrapped table row into one line, because wrapping depends on the host and user names."""
    return re.sub(r"\n {4,}", " ", text)


def matches(shown, output):
    """Returns whether `output` matches `shown`, in which `...` stands for any text or any number of lines."""
    return lines_match(shown, output) or lines_match(unfolded(shown), unfolded(output))


def lines_match(shown, output):
    # If the host stalls, even acquiring a free lock can take long enough for the CLI to report that it's waiting.
    if "waiting:" not in shown:
        output = re.sub(r"(?m)^leaselock: waiting:.*\n", "", output)
    # Likewise, `prune` may take long enough to log its progress.
    output = re.sub(r"(?m)^leaselock: pruning:.*\n", "", output)
    pattern = ""
    for line in normalized_lines(shown):
        if line == "...":
            pattern += r"(?:.*\n)*"
        else:
            pattern += ".*".join(re.escape(part.strip()) for part in line.split("...")) + r"\n"
    return re.fullmatch(pattern, "".join(line + "\n" for line in normalized_lines(output))) is not None
