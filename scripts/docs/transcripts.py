"""Compares the output that a page shows with the output of a real run."""

import getpass
import re
import socket

#: What differs from run to run, and is therefore made equal on both sides. Small whole numbers are not
#: here, because exit codes and counts have to be right. A page writes `...` for one that varies.
VARYING = [
    (r"file://[^\s\"',)]+", "STORE"),
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?(\.\d+)?(Z|[+-]\d\d:\d\d)?", "TIME"),
    (r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?", "TIME"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{32,}\b", "ID"),
    (r"\b(\d+(\.\d+)? ?(ms|µs|us|s|m|h|d)\b ?)+", "DURATION "),
    (r"\bpid \d+", "pid NUMBER"),
    (r"\d+\.\d+|\d{4,}", "NUMBER"),
    (r"\bweb-\d\b", "HOST"),
    # Columns are as wide as their contents.
    (r"[ \t]+", " "),
]


def commands_of(transcript):
    """Splits a transcript into pairs of a command and the output that is shown below it."""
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
    """Replaces the names of this host by those in the pages, where the user ana works on web-1."""
    output = output.replace(str(home), "/home/ana")
    # A host or user may be called like an ordinary word, so only the places that name a holder change.
    user, host = re.escape(getpass.getuser()), re.escape(socket.gethostname())
    output = re.sub(rf"\b{user}(?= \(|@)|(?<=[\"']){user}(?=[\"'])", "ana", output)
    output = re.sub(rf"(?<=[(@\"']){host}\b|(?<=\bon ){host}\b|(?<=  ){host}\b", "web-1", output)
    # Bash reports a killed job whenever it happens to notice.
    return re.sub(r"(?m)^bash: line \d+: +\d+ (Killed|Terminated).*\n", "", output)


def normalized_lines(text):
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return [line.strip() for line in text.splitlines() if line.strip()]


def unfolded(text):
    """Puts each row of a table on one line. Where a row breaks depends on the names of the host and the user."""
    return re.sub(r"\n {4,}", " ", text)


def matches(shown, output):
    """Whether `output` is what the page has `shown`. There, `...` stands for any text, or for any lines."""
    return lines_match(shown, output) or lines_match(unfolded(shown), unfolded(output))


def lines_match(shown, output):
    # If the host stalls, even a free lock takes long enough for the command to say that it waits.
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
