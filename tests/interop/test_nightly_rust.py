"""Tests what examples/nightly.rs adds to the other programs of docs/tasks/pipelines.md, mostly its graceful stop."""

import json
import re
import threading
from collections.abc import Callable

from checks import expect
from host import Host, Job, Site
from nightly_hosts import Pipeline
from nightly_programs import Bucket, Release, RustBucket
from nightly_rust import PUBLISHED
from trap import Trap


class Unedited(RustBucket):
    command = (str(PUBLISHED),)

    def install(self, host: Host, release: Release) -> None:
        assert release.number == 0


def terminate(job: Job) -> None:
    job.terminate()
    job.runs_until("the program notices SIGTERM", lambda: "stopping" in job.output())


def start_and_hold(site: Site, pipeline: Pipeline, event: str, count: int = 1) -> tuple[Job, Callable[[], None]]:
    """Starts a run that gets no response to that event, until you call the returned function."""
    has_arrived, may_respond = threading.Event(), threading.Event()
    site.callback(may_respond.set)

    def hold() -> None:
        has_arrived.set()
        may_respond.wait()

    pipeline.trap = Trap(event, hold, count)
    job = pipeline.start(pipeline.a).runs_until(event, has_arrived.is_set)
    # The old trap would hold up all other events too.
    pipeline.trap = Trap()
    return job, may_respond.set


def check_that_next_run_completes(pipeline: Pipeline) -> None:
    expect(pipeline.status(), "red", "the status")
    assert "SIGTERM" in pipeline.job["output"]
    record = json.loads(pipeline.operator.run("leaselock", "show", "--json", "pipeline"))
    expect((record["state"], record["attempts"]), ("failed", 1), "the state and the attempts")
    pipeline.recover(pipeline.b)


def pipeline_with_stale_nights(site: Site, *days_ago: int) -> Pipeline:
    """Returns a pipeline with the event "result", for the upload of a night's file."""
    pipeline = Pipeline(site, Unedited)
    pipeline.bucket.on_write = lambda path: pipeline.on_event("result" if path.endswith(".csv") else "write")
    pipeline.skip()
    for days in days_ago:
        pipeline.source.add(pipeline.night(days))
    return pipeline


def test_sigterm_lets_the_running_night_finish_and_starts_no_other(site: Site) -> None:
    pipeline = pipeline_with_stale_nights(site, 1, 2, 3)
    before = pipeline.program.revenues()
    job, respond = start_and_hold(site, pipeline, "result")
    terminate(job)
    respond()
    expect(job.code(), 1, "the exit code")

    night = pipeline.night(1)
    built = {night: pipeline.source.revenues(pipeline.night(0), model=1)[night]}
    expect(pipeline.program.revenues(), before | built, "the nights")
    check_that_next_run_completes(pipeline)
    expect(pipeline.seen["result"], 3, "the builds of both runs")


def test_sigterm_during_the_last_night_is_a_success(site: Site) -> None:
    pipeline = pipeline_with_stale_nights(site, 1)
    job, respond = start_and_hold(site, pipeline, "result")
    terminate(job)
    respond()
    expect(job.code(), 0, "the exit code")
    expect(pipeline.status(), "green", "the status")


def test_sigterm_ends_a_load_that_hangs_and_keeps_its_pages(site: Site) -> None:
    pipeline = pipeline_with_stale_nights(site, 1)
    # The look-back fills the first page, and the second has the new row.
    job, _ = start_and_hold(site, pipeline, "orders", count=3)
    job.terminate()
    expect(job.code(), 1, "the exit code")
    expect(pipeline.program.manifest()["seq"], pipeline.source.seq, "the highest seq that was stored")
    expect(pipeline.seen["result"], 0, "the builds")
    check_that_next_run_completes(pipeline)


def test_sigterm_ends_a_wait_for_another_host(site: Site) -> None:
    pipeline = pipeline_with_stale_nights(site, 1)
    holder, respond = start_and_hold(site, pipeline, "result")
    requests = pipeline.bucket.requests
    requests.clear()
    waiter = pipeline.start(pipeline.b)
    waiter.runs_until("it polls", lambda: sum(bool(re.match("GET .*/locks/pipeline", it)) for it in requests) >= 3)
    waiter.terminate()
    expect(waiter.code(), 1, "the waiter's exit code")
    assert "SIGTERM" in waiter.output()

    respond()
    expect(holder.code(), 0, "the holder's exit code")
    expect(pipeline.status(), "green", "the status")


def test_failed_night_does_not_hold_up_an_older_one(site: Site) -> None:
    pipeline = Pipeline(site, RustBucket)
    source, oldest, night = pipeline.source, pipeline.night(3), pipeline.night(2)
    source.change(source.add(night), amount=10**9)
    source.add(oldest)
    expect(pipeline.next_run(), "red", "the status")
    assert night in pipeline.job["output"]
    expect(pipeline.program.revenues()[oldest], source.revenues(night, model=1)[oldest], "the older night")


def test_python_continues_from_the_files_of_rust(site: Site) -> None:
    """test_nightly_merging.py has the other direction."""
    pipeline = Pipeline(site, RustBucket)
    raw_files = pipeline.program.manifest()["raw"]
    pipeline.switch_to(Bucket)
    expect(pipeline.next_run(), "green", "the status")
    expect(pipeline.program.manifest()["raw"], raw_files, "the raw files")
