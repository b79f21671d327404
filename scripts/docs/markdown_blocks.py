"""Extracts the code blocks from a Markdown page, along with the comments that say how to test them."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

FENCE = re.compile(r"\s*(`{3,})([\w-]*)")
HEADING = re.compile(r"#+ (.*)")
DIRECTIVE = re.compile(r"\s*<!-- (?:(file|copy of|tested by|not run|run): *(\S.*?)|(output))\s*-->\s*$")
#: The comment that the benchmarks leave in a page. No other comment is allowed besides a directive.
GENERATOR_NOTE = re.compile(r"<!-- benches/run\.sh writes .* -->$")


@dataclass
class Block:
    line: int
    language: str
    code: str
    #: The directive in the comment before the block, such as "copy of". Empty if there's no such comment.
    directive: str = ""
    #: The rest of that comment, after the directive.
    argument: str = ""
    #: The last heading before the block.
    heading: str = ""


def pages_for_users():
    """Returns the user-facing pages. Their code is tested, and the site must include them."""
    readmes = [ROOT / folder / "README.md" for folder in (".", "python", "node")]
    return readmes + sorted((ROOT / "docs").rglob("*.md"))


def blocks_of(page):
    """Returns a page's blocks in order. A hidden step (a `run` comment) counts as a shell block."""
    blocks = []
    directive, argument, heading = "", "", ""
    lines = enumerate(page.read_text().splitlines(), start=1)
    for number, line in lines:
        if comment := DIRECTIVE.match(line):
            if comment[1] == "run":
                blocks.append(Block(number, "sh", comment[2], heading=heading))
            else:
                directive, argument = comment[1] or comment[3], comment[2] or ""
        elif "<!--" in line and not GENERATOR_NOTE.match(line):
            # Ignoring a wrapped or misspelt `run` comment would skip its step, and the page might still pass.
            raise SystemExit(
                f"{page}:{number}: malformed comment; write it on a line of its own, as in '<!-- run: COMMAND -->'"
            )
        elif fence := FENCE.match(line):
            code = ""
            for _, inside in lines:
                if inside.strip() == fence[1]:
                    break
                code += inside + "\n"
            blocks.append(Block(number, fence[2], textwrap.dedent(code), directive, argument, heading))
            directive, argument = "", ""
        elif line.strip() and directive:
            raise SystemExit(f"{page}:{number}: the comment '{directive}' must be followed by a code block")
        elif title := HEADING.match(line):
            heading = title[1]
    return blocks


def blocks_tested_by(test, *pages):
    """Returns the blocks whose `tested by` comment names the file `test`. `pages` are paths relative to docs/."""
    name = Path(test).resolve().relative_to(ROOT).as_posix()
    blocks = [block for page in pages for block in blocks_of(ROOT / "docs" / page)]
    return [block for block in blocks if (block.directive, block.argument) == ("tested by", name)]
