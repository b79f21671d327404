"""What cursor_pipeline.md leaves to its reader: a vendor's API, a warehouse, and the programs that call them."""

import json
from collections import Counter

from shifted_bucket import serve

TABLES = ["orders", "customers"]
#: The orders up to this id were loaded before the pipeline existed.
WATERMARK = 500
ROWS_PER_NIGHT = 2
ROWS_PER_PAGE = 5

WAREHOUSE_PY = f"""
import json, os
from urllib.request import urlopen

TABLES = {TABLES}

def call(path, body=None):
    with urlopen(f"{{os.environ['API']}}/{{path}}", body) as response:
        return response.read()

def fetch(table, since):
    return json.loads(call(f"{{table}}?since={{since}}"))

def upsert(table, rows):
    call(f"upsert/{{table}}", json.dumps(rows).encode())

def build(night, guard):
    mart = call(f"mart/{{night}}", b"".join(call(f"stage/{{night}}/{{table}}") for table in TABLES))
    guard.check()
    call(f"publish/{{night}}", mart)
"""

#: Every host's files, by name. The hosts share the directory lake/.
FILES = {
    "tables": "".join(f"{table}\n" for table in TABLES),
    "marts": "revenue\n",
    "upsert.sh": '#!/bin/sh\nexec curl -fsS --data-binary @- "$API/upsert/$1"\n',
    "stage.sh": '#!/bin/sh\nexec curl -fsS "$API/stage/$1/$2" >"lake/$1.$2.staged"\n',
    "mart.sh": '#!/bin/sh\ncat "lake/$1".*.staged | curl -fsS --data-binary @- "$API/mart/$1" >"lake/$1.mart"\n',
    "publish.sh": '#!/bin/sh\nexec curl -fsS --data-binary "@lake/$1.mart" "$API/publish/$1"\n',
    "warehouse.py": WAREHOUSE_PY,
}


class Warehouse:
    """Serves the steps at `url`. `on_step` is called with each step's name, after its effect but before its response."""

    def __init__(self, site, on_step):
        #: The vendor's rows and ours, by table and id.
        self.source = {table: {} for table in TABLES}
        self.loaded = {table: {} for table in TABLES}
        self.source["orders"][WATERMARK] = {"id": WATERMARK, "night": "long ago", "version": 0}
        #: The version of each night's model. A night in `broken` fails in its mart.
        self.models = Counter()
        self.broken = set()
        self.published = {}
        self.on_step = on_step
        self.url = serve(site, self.respond)

    def deliver(self, night):
        for rows in self.source.values():
            for _ in range(ROWS_PER_NIGHT):
                number = max(rows, default=0) + 1
                rows[number] = {"id": number, "night": night, "version": 0}

    def correct_orders(self, nights):
        """Changes these nights' orders at the vendor, and returns the cursor just before the first of them."""
        rows = [row for row in self.source["orders"].values() if row["night"] in nights]
        for row in rows:
            row["version"] += 1
        return rows[0]["id"] - 1

    def matches_source(self, night):
        rows = [line for table in TABLES for line in lines_of(self.source, table, night)]
        return self.published.get(night) == sorted([*rows, self.model_of(night)])

    def model_of(self, night):
        return f"model {self.models[night]}\n"

    def respond(self, method, path, headers, body):
        step, *arguments = path[1:].replace("?since=", "/").split("/")
        if step in TABLES:
            arguments.insert(0, step)
            step = "fetch"
        text = self.run(step, arguments, body.decode())
        if text is None:
            return 500, {}, b""
        self.on_step(step)
        return 200, {}, text.encode()

    def run(self, step, arguments, body):
        """Returns the step's output, or None if it fails."""
        match step, arguments:
            case "fetch", [table, since]:
                rows = [row for row in self.source[table].values() if row["id"] > int(since)]
                return json.dumps(rows[:ROWS_PER_PAGE])
            case "upsert", [table]:
                self.loaded[table] |= {row["id"]: row for row in json.loads(body)}
                return ""
            case "stage", [night, table]:
                return "".join(lines_of(self.loaded, table, night)) or None
            case "mart", [night]:
                return None if night in self.broken else body + self.model_of(night)
            case "publish", [night]:
                self.published[night] = sorted(body.splitlines(keepends=True))
                return ""
        raise AssertionError(f"unknown step: {step} {arguments}")


def lines_of(tables, table, night):
    return [f"{table} {row['id']} {row['version']}\n" for row in tables[table].values() if row["night"] == night]
