"""Counts the requests of the bucket's program in docs/tasks/pipelines.md, in an idle hour after ten years.

Ten years of real requests would take hours. So the program first lives through them on a dictionary, and we then copy
its files to MinIO for the hour that we count. The Rust version then continues from the same files.
tests/nightly_example.rs checks that it merges them by the same rule.
"""

import io
import json
import random
from collections.abc import Iterator
from datetime import date, timedelta
from pathlib import Path
from types import SimpleNamespace

import leaselock
import pytest

from checks import changed, expect
from host import Site
from nightly_hosts import Pipeline
from nightly_programs import Bucket, RustBucket
from nightly_source import Source

HOURS = 10 * 365 * 24
MANIFEST = "sales/manifest.json"


class Dictionary:
    """Stands in for the store, the guard, the fence and the claim of a first run."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.most_raw_files = 0
        self.rows_written = 0

    def run(self, program: Path, pages: Iterator[list[dict]]) -> None:
        fence = SimpleNamespace(claim=lambda _path: SimpleNamespace(data=None, put=self.put), put_new=self.put_new)
        store = SimpleNamespace(once_per=lambda *_arguments, **_options: lambda work: work)
        names = {"__file__": str(program)}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(leaselock, "open", lambda _url: store)
            patch.setenv("LEASELOCK_STORE", "unused")
            patch.setenv("API", "unused")
            exec(changed(program.read_text(), r"(?m)^pipeline\(\)$", ""), names)
            names |= {"fetch": lambda _since: next(pages, []), "urlopen": lambda _probe: io.BytesIO()}
            names["pipeline"](SimpleNamespace(fence=lambda: fence))

    def put_new(self, path: str, data: bytes) -> None:
        self.objects[path] = data
        self.rows_written += data.count(b'"seq"')

    def put(self, manifest: bytes) -> None:
        self.objects[MANIFEST] = manifest
        self.most_raw_files = max(self.most_raw_files, manifest.count(b"sales/raw/"))


def hourly_pages(source: Source, last_night: date) -> Iterator[list[dict]]:
    """Adds each hour's rows to `source`, and yields them as a page. The program saves that as it would in a new run."""
    for hours_ago in reversed(range(HOURS)):
        # Building 3,650 different nights would take most of the test's time.
        night = str(last_night - timedelta(days=hours_ago // 24 % 100))
        yield [vars(source.add(night)) for _ in range(source.dice.randint(1, 2))]


def test_idle_hour_takes_at_most_40_requests_after_ten_years(site: Site) -> None:
    pipeline = Pipeline(site, Bucket)
    source = pipeline.source = Source(random.Random(1))
    past = Dictionary()
    past.run(pipeline.a.folder / "lake.py", hourly_pages(source, date.fromisoformat(pipeline.night(1))))
    raw_files = json.loads(past.objects[MANIFEST])["raw"]
    for path in [*raw_files, MANIFEST]:
        pipeline.bucket.request("PUT", path, past.objects[path])
    print(f"at most {past.most_raw_files} raw files, {past.rows_written} rows written")

    for program in (Bucket, RustBucket):
        if program is RustBucket:
            pipeline.switch_to(program)
        # The first hour isn't idle. It builds last night, which is still in progress by the test's own clock.
        for host in pipeline.hosts:
            pipeline.skip()
            pipeline.seen.clear()
            pipeline.bucket.requests.clear()
            expect(pipeline.start(host).code(), 0, "the exit code")
        requests = pipeline.bucket.requests
        print(f"{program.name}: {len(requests)} requests", *requests, sep="\n")
        expect(pipeline.seen["publish"], 0, "the nights that were built")
        expect(sum("/sales/raw/" in request for request in requests), len(raw_files), "the raw files that were read")
        assert len(requests) - len(raw_files) + past.most_raw_files <= 40

    # Merging has lost no row. It also hasn't filled the bucket with copies, since replaced files stay there.
    ids = {row["id"] for path in raw_files for row in json.loads(past.objects[path])}
    expect(ids, {row.id for row in source.rows()}, "the ids")
    assert past.rows_written < 20 * len(ids)
