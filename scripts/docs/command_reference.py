#!/usr/bin/env python3
"""Prints the site's command reference, which it generates from the built CLI's help."""

import argparse
import re
import subprocess
import textwrap

INTRODUCTION = """\
# Command reference

This page has what `--help` prints for `leaselock` and for each of its subcommands. What several of them share is
listed only once, so the global options are in the first section. [The CLI](run.md) has the exit codes of errors. For a
summary that fits on a screen, use `-h`. If you are new to the CLI, begin with its [tutorial](../start/command.md).
"""

#: The site shows this many columns without scrolling.
COLUMNS = 88
#: The approximate cost of following a link, in words. Shorter options are usually repeated rather than linked.
WORDS_OF_A_LINK = 10
#: Matches the help's pointer to the exit codes of errors. We drop it, since the introduction covers that.
POINTER = re.compile(r"(?m)^  `man leaselock` lists the codes of (other )?errors\.\n")
#: Matches a help heading and the indented or empty lines below it.
SECTION = re.compile(r"(?m)^(\w.*):\n((?:(?: .*)?\n)*)")
#: Matches an option: the line with its names, followed by its description.
OPTION = re.compile(r"(?m)^  (?:-\w, | {4})(--[\w-]+).*\n(?:(?: {10}.*)?\n)*")


def read_help(command, words):
    # The help shows the values of environment variables and adapts to the terminal's width, so isolate it from both.
    text = subprocess.run(
        [command, *words, "--help"],
        env={"COLUMNS": str(COLUMNS)},
        stdin=subprocess.DEVNULL,
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    return "".join(f"{line.rstrip()}\n" for line in text.splitlines())


def command_names(help_text: str) -> list[str]:
    """Returns the subcommands that the help of `leaselock` lists between its usage and its options."""
    groups = help_text.partition("\nUsage:")[2].partition("\nGlobal options:")[0]
    return re.findall(r"(?m)^  (\w\S*)", groups)


def without_repetitions(help_text, title, homes):
    """Removes the parts of `help_text` that an earlier command has already shown.

    `homes` maps each text shown so far to the title of its command. Returns the remaining help, and a dict from each
    earlier command's title to the names of the parts that this command shares with it.
    """
    shared = {}

    def once(text, name):
        home = homes.setdefault(text.strip(), title)
        if home == title:
            return text
        shared.setdefault(home, []).append(name)
        return ""

    def shorten_option(option):
        # Repeat a short option such as a plain --json, since a link would be longer. But if `run` showed the option
        # first, add it to the link to `run`.
        is_short = len(option[0].split()) < WORDS_OF_A_LINK
        if is_short and homes.setdefault(option[0].strip(), title) != "leaselock run":
            return option[0]
        return once(option[0], f"`{option[1]}`")

    def shorten_section(section):
        heading, body = section.groups()
        if heading == "Global options":
            return section[0] if title == "leaselock" else ""
        if OPTION.match(body):
            rest = OPTION.sub(shorten_option, body)
            return f"{heading}:\n{rest}" if rest.strip() else ""
        return section[0] if heading == "Arguments" else once(section[0], f'"{heading}"')

    return POINTER.sub("", SECTION.sub(shorten_section, help_text)).strip(), shared


def sections(command, words, homes):
    """Yields a command's section, followed by the sections for its subcommands."""
    title = " ".join(["leaselock", *words])
    help_text = read_help(command, words)
    shown, shared = without_repetitions(help_text, title, homes)
    yield f"## {title}\n\n```text\n{shown}\n```\n"
    for home, names in shared.items():
        sentence = f"As for [`{home}`](#{home.replace(' ', '-')}): {', '.join(names)}."
        yield textwrap.fill(sentence, 120, break_on_hyphens=False) + "\n"

    if not words:
        for name in command_names(help_text):
            yield from sections(command, [name], homes)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", help="the built leaselock command")
    arguments = parser.parse_args()
    print(INTRODUCTION, *sections(arguments.command, [], homes={}), sep="\n", end="")


if __name__ == "__main__":
    main()
