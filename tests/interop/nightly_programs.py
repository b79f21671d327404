"""The programs of docs/tasks/pipelines.md and its recipes, as the tests deploy, start, read and reload them.

To test one more, subclass `Program` or `Script`, and add it to `PROGRAMS`.
"""

import csv
import json
import re
import sqlite3
import sys
from abc import ABC, abstractmethod
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from markdown_blocks import blocks_of, blocks_tested_by

from checks import ROOT, changed
from host import Host
from nightly_rust import ADAPTED, WITHOUT
from shifted_bucket import ShiftedBucket

PAGE = ROOT / "docs/tasks/pipelines.md"
RECIPES = ROOT / "docs/recipes"
FILES = {block.argument: block.code for block in blocks_of(PAGE) if block.directive == "file"}
[CRONTAB] = blocks_tested_by(Path(__file__).with_name("test_nightly_pipeline.py"), "tasks/pipelines.md")
[CRON_COMMAND] = re.findall(r"(?m)^0 \* \* \* \* (.*)", CRONTAB.code)
#: The SQL in the page's table of repairs, by its purpose.
REPAIRS = dict(re.findall(r"(?m)^\| (\w+(?: up)?).*? \| `(.*)` \|$", PAGE.read_text()))
FIRST_BUILD = 202701051430

#: A regular expression that matches once in a program's files, and its replacement.
Edit = tuple[str, str]


@dataclass(frozen=True)
class Release:
    """One version of a program."""

    #: The position in the order of deployments. Unlike `build`, it's never reused.
    number: int = 0
    build: int = FIRST_BUILD
    #: The factor by which this version's build multiplies each amount.
    model: int = 1
    reload: int = 0


class Program(ABC):
    """A pipeline that loads `$API/orders`, and requests `$API/publish` just before each step of publishing a night."""

    name: str
    #: What cron starts, in a host's directory.
    command: tuple[str, ...] = ("sh", "-c", f"exec {CRON_COMMAND}")
    #: For each safeguard in `SAFEGUARDS` of the tests, the edits that remove it.
    without: dict[str, list[Edit]]
    #: How often each event occurs, at the least, in a run that loads a change and builds a night.
    events = {"orders": 2, "publish": 1, "write": 1}

    def __init__(self, bucket: ShiftedBucket, operator: Host, edits: list[Edit]) -> None:
        self.bucket, self.operator, self.edits = bucket, operator, edits
        self.variables: dict[str, str] = {}
        self.create()

    @abstractmethod
    def create(self) -> None:
        """Creates what the hosts share, and adds what they need to find it to `variables`."""

    @abstractmethod
    def install(self, host: Host, release: Release) -> None:
        """Replaces the program on `host`, without disturbing a run in progress."""

    @abstractmethod
    def revenues(self) -> dict[str, int]:
        """Returns the total of each published night, as a reader finds it."""

    @abstractmethod
    def reload(self) -> bool:
        """Takes the documented steps for a reload. Returns whether it also needs a release that sets RELOAD."""


class Script(Program):
    """A program that we deploy by editing its published text."""

    #: The files by name. The first is the program itself.
    files: dict[str, str]
    #: The expression that the model multiplies.
    amount: str
    #: Matches the start of each line that publishes, and the statement that we insert before it.
    publishing: str
    probe = 'curl -fsS "$API/publish"'

    def edited_files(self) -> dict[str, str]:
        text = "\0".join(self.files.values())
        for pattern, replacement in self.edits:
            text = changed(text, pattern, replacement)
        return dict(zip(self.files, text.split("\0"), strict=True))

    def install(self, host: Host, release: Release) -> None:
        files = self.edited_files()
        main = next(iter(files))
        files[main] = self.released(files[main], release)
        for name, text in files.items():
            draft = host.folder / "draft"
            draft.write_text(text)
            draft.chmod(0o755)
            draft.rename(host.folder / name)

    def released(self, text: str, release: Release) -> str:
        text = changed(text, str(FIRST_BUILD), str(release.build))
        text = changed(text, self.amount, rf"\g<0> * {release.model}")
        # On a busy host, a pause can outlast the timeout of a request.
        text = changed(text, r"(timeout=|timeout\(|--max-time )60", r"\g<0>0")
        text, probes = re.subn(rf"(?m)^( *)(?={self.publishing})", rf"\1{self.probe}\n\1", text)
        assert probes > 0
        return text


PYTHON_PROBE = 'urlopen(os.environ["API"] + "/publish").close()'
NO_LOOK_BACK = [(r"(LOOK_BACK ?= ?)1000", r"\g<1>0")]


def total_of(text: str) -> int:
    return sum(int(row["amount"]) for row in csv.DictReader(text.splitlines()))


class Bucket(Script):
    name = "bucket"
    command = (sys.executable, "lake.py")
    files = {"lake.py": FILES["lake.py"]}
    amount = r"(?<=,\{)row\['amount'\]"
    publishing = r"commit\(nights="
    events = Script.events | {"write": 3}
    probe = PYTHON_PROBE
    without = {
        "fence": [
            (r"guard\.fence\(\)", "store.objects()"),
            (r"fence\.claim(\(.*?\))", r'type("", (), {"data": fence.read\1})'),
            (r"manifest\.put\(", 'fence.update("sales/manifest.json", lambda _: '),
        ],
        "check for an older build": [(r"if BUILD > state", "if BUILD != state")],
        "check for other code": [(r'CODE != state\["code"\]', 'BUILD < state["build"]')],
        "build in the stamp": [(r"\[BUILD, inputs\]", "inputs")],
        "contents in the stamp": [(r"\[BUILD, inputs\]", "[BUILD, len(inputs)]")],
        "look-back": NO_LOOK_BACK,
        "comparison of seq": [(r'row\["seq"\] > rows', 'row["id"] not in changed and row["seq"] != rows')],
        "limit to today": [(r" <= str\(now.date\(\)\) for", " for")],
        "reload": [(r'RELOAD > state\["build"\]', "False")],
    }

    def create(self) -> None:
        pass

    def released(self, text: str, release: Release) -> str:
        return changed(super().released(text, release), "RELOAD = 0", f"RELOAD = {release.reload}")

    def manifest(self) -> dict:
        return json.loads(self.bucket.request("GET", "sales/manifest.json"))

    def revenues(self) -> dict[str, int]:
        nights = self.manifest()["nights"]
        return {night: total_of(self.bucket.request("GET", it["file"]).decode()) for night, it in nights.items()}

    def reload(self) -> bool:
        return True


class RustBucket(Bucket):
    """We deploy only a script that starts the one build of nightly_rust.py, with a release's settings."""

    name = "bucket in Rust"
    command = ("./nightly.sh",)
    files = {"nightly.sh": f"#!/bin/sh\nexec env WITHOUT='' RELEASE '{ADAPTED}'\n"}
    without = {safeguard: [("WITHOUT=''", f"WITHOUT='{safeguard}'")] for safeguard in WITHOUT}

    def released(self, text: str, release: Release) -> str:
        return changed(text, "RELEASE", f"BUILD={release.build} RELOAD={release.reload} MODEL={release.model}")


class Directory(Script):
    name = "directory"
    files = {"pipeline.sh": (RECIPES / "pipeline-directory").read_text()}
    amount = r"\.amount(?=\] \| @csv)"
    publishing = r'rm -f "stamps|mv "\$drafts/(result|stamp)'
    events = Script.events | {"publish": 3}
    without = {
        "fence": [(r"for old in drafts.*", "")],
        "fence against a reload": [(r"drafts/\* (?=rows.json)", "")],
        "check for an older build": [(r"\(\(BUILD > ", "((BUILD != ")],
        "check for other code": [(r"\(\(BUILD > ", "((BUILD >= ")],
        "build in the stamp": [(r"\$BUILD (?=\$\(sha256sum)", "")],
        "contents in the stamp": [("sha256sum", "jq length")],
        "deletion of the old stamp": [(r'(?<=rm -f "stamps/)\$night', "none")],
        "look-back": NO_LOOK_BACK,
        "comparison of seq": [(r"max_by\(\.seq\)", "min_by(.deleted)")],
        "limit to today": [(r" and \.night <= \$today", "")],
    }

    def create(self) -> None:
        self.lake = self.operator.folder / "lake"
        self.lake.mkdir()
        self.variables["LAKE"] = str(self.lake)
        [first_run] = re.findall("First run: (.*)", self.files["pipeline.sh"])
        self.operator.run("bash", "-c", first_run, **self.variables)

    def revenues(self) -> dict[str, int]:
        return {file.stem: total_of(file.read_text()) for file in (self.lake / "out").iterdir()}

    def reload(self) -> bool:
        [command] = re.findall(r"(?m)^# +(leaselock run .*)", self.edited_files()["pipeline.sh"])
        self.operator.run("sh", "-c", command, **self.variables)
        return False


NO_FENCE = [(r"set token = \?", "set token = max(token, ?)")]
SQL_FILES = {name: FILES[name] for name in ("sql.sh", "schema.sql")}


class Warehouse(Script):
    name = "warehouse"
    files = {"pipeline.sh": FILES["pipeline.sh"]} | SQL_FILES
    amount = r"total\(amount\)"
    publishing = r"error=\$\("
    without = {
        "fence": [(r"new\.token < old\.token", "false")],
        "fence against a reload": [(r"new\.token < old\.token", "false")],
        "check for an older build": [(r"new\.build < old\.build", "false")],
        "check for other code": [(r"new\.code != old\.code", "false")],
        "build in the stamp": [(r"build(?=, sum)", "0")],
        "contents in the stamp": [(r"max\(loaded\)", "0")],
        "count in the stamp": [(r"sum\(not deleted\)", "0")],
        "look-back": NO_LOOK_BACK,
        "limit to today": [(r"(?<=hours'\) and )date\('now'\)", "'9999'")],
        "check of deletes": [(r"old\.night >= ", "false and old.night >= ")],
    }

    def create(self) -> None:
        self.database = self.operator.folder / "warehouse.db"
        self.install(self.operator, Release())
        self.operator.run("sh", "-c", "sqlite3 warehouse.db <schema.sql")

    def install(self, host: Host, release: Release) -> None:
        super().install(host, release)
        if host is not self.operator and not (link := host.folder / "warehouse.db").exists():
            link.symlink_to(self.database)

    def revenues(self) -> dict[str, int]:
        with closing(sqlite3.connect(self.database)) as database:
            return dict(database.execute("select night, revenue from sales"))

    def execute(self, sql: str) -> bool:
        """Changes the warehouse as the page says to, and returns whether it accepted the change."""
        return self.operator.start("leaselock", "run", "pipeline", "--", "./sql.sh", sql).code() == 0

    def reload(self) -> bool:
        assert self.execute(REPAIRS["reload"])
        return False


class PythonWarehouse(Warehouse):
    name = "warehouse in Python"
    command = (sys.executable, "pipeline.py")
    files = {"pipeline.py": (RECIPES / "pipeline_warehouse.py").read_text()} | SQL_FILES
    publishing = r'with fenced\(token\):\n *db\.execute\("(replace|insert) into sales'
    probe = PYTHON_PROBE
    # The other safeguards are in the schema, which the shell's version covers.
    without = {
        "fence": NO_FENCE,
        "check for other code": [(r"\[BUILD, CODE\]", '[BUILD, ""]')],
        "look-back": NO_LOOK_BACK,
    }


class NodeWarehouse(Warehouse):
    name = "warehouse in Node.js"
    command = ("node", "pipeline.mjs")
    files = {"pipeline.mjs": (RECIPES / "pipeline-warehouse.mjs").read_text()} | SQL_FILES
    publishing = "fenced.*replace into sales"
    probe = 'process.getBuiltinModule("child_process").execFileSync("curl", ["-fsS", `${process.env.API}/publish`]);'
    without = {
        "fence": NO_FENCE,
        "check for other code": [(r"BUILD, CODE\)", 'BUILD, "")')],
        "look-back": NO_LOOK_BACK,
    }

    def create(self) -> None:
        super().create()
        # Node.js also looks for packages in the parent of each host's directory.
        packages = self.operator.site.folder / "node_modules"
        packages.mkdir()
        (packages / "leaselock").symlink_to(ROOT / "node")


PROGRAMS: list[type[Program]] = [Bucket, RustBucket, Directory, Warehouse, PythonWarehouse, NodeWarehouse]
