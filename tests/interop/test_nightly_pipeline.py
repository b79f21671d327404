"""Runs the programs of docs/tasks/pipelines.md and its recipes on two hosts and a MinIO bucket.

The invariant is that whenever `status` is green and idle after a run, every night matches the source. `Pipeline` checks
it after every run. A *history* mixes changes and faults in a seeded order. A *scene* stages the one situation in which
a safeguard matters, and is played both with the safeguard and without it.

NIGHTLY_SEEDS lists the histories to play, and NIGHTLY_LAPS says how often each goes through all the changes and faults.
"""

import os
import re
from collections.abc import Callable

import pytest

from checks import expect
from host import Site
from nightly_hosts import GreenButWrong, Pipeline
from nightly_programs import PROGRAMS, REPAIRS, Bucket, Program, RustBucket, Warehouse

SEEDS = os.environ.get("NIGHTLY_SEEDS", "1").split()
LAPS = int(os.environ.get("NIGHTLY_LAPS", "1"))

every_program = pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.name)

# --- histories ---

CHANGES = ["late", "out of order", "moved", "deleted", "emptied", "deploy", "rolling deploy", "revert", "reload"]
FAULTS = [
    *(f"{fault} at {event}" for fault in ("kill", "pause") for event in ("orders", "publish")),
    *("kill at write", "source outage", "store outage", "missed day", "both hosts"),
]


def play_change(pipeline: Pipeline, change: str) -> None:
    dice, source = pipeline.dice, pipeline.source
    night = pipeline.night(dice.randint(2, 5))
    row = dice.choice(pipeline.old_rows() or [source.add(night)])
    match change:
        case "late":
            source.add(night)
        case "out of order":
            source.add_out_of_order(night)
        case "moved":
            source.change(row, night=pipeline.night(dice.randint(0, 5)))
        case "deleted":
            source.change(row, deleted=True)
        case "emptied":
            for neighbour in source.rows():
                if neighbour.night == row.night:
                    source.change(neighbour, night=pipeline.night(1))
        case "deploy":
            pipeline.deploy(model=pipeline.new_model())
        case "rolling deploy":
            first, second = dice.sample(pipeline.hosts, 2)
            pipeline.deploy(first, model=pipeline.new_model())
            pipeline.run(first)
            pipeline.next_run(second)
            pipeline.install(pipeline.releases[-1])
            pipeline.skip()
        case "revert":
            pipeline.deploy(model=dice.choice(pipeline.releases).model)
        case "reload":
            source.restore_without(row)
            pipeline.reload()


def play_fault(pipeline: Pipeline, fault: str) -> None:
    """Runs this hour's job, which has at least one night to build, into a fault."""
    dice, events = pipeline.dice, pipeline.program.events
    host, other = dice.sample(pipeline.hosts, 2)
    match fault.split(" at "):
        case ["kill", event]:
            pipeline.kill(host, event, dice.randint(1, events[event]))
        case ["pause", event]:
            with pipeline.paused(host, event, dice.randint(1, events[event])):
                pipeline.correct_a_row()
                pipeline.recover(other)
            pipeline.status()
        case ["source outage"]:
            pipeline.source.is_down = True
            expect(pipeline.run(host), "red", "the status")
            pipeline.source.is_down = False
        case ["store outage"]:
            bucket = pipeline.bucket

            def refuse_three_requests() -> None:
                bucket.down_until = len(bucket.requests) + 3

            pipeline.start_until(host, "orders", 1, refuse_three_requests).code()
            pipeline.status()
        case ["missed day"]:
            pipeline.skip(hours=dice.randint(24, 40))
            pipeline.recover(host)
        case ["both hosts"]:
            pipeline.recover(host, other)


@pytest.mark.parametrize("seed", SEEDS)
@every_program
def test_history(site: Site, program: type[Program], seed: str) -> None:
    pipeline = Pipeline(site, program, seed)
    dice = pipeline.dice
    plans = (dice.sample(choices * LAPS, len(choices) * LAPS) for choices in (CHANGES, FAULTS))
    for change, fault in zip(*plans, strict=True):
        pipeline.skip()
        print(f"{pipeline.bucket.now():%F %R}: {change}, {fault}")
        pipeline.source.lists_every_version = dice.random() < 0.3
        play_change(pipeline, change)
        pipeline.correct_a_row()
        play_fault(pipeline, fault)
    expect(pipeline.next_run(), "green", "the status at the end")

    # `Pipeline` has checked that each kill and pause struck. The plans guarantee these numbers for every seed.
    print(pipeline.seen)
    assert pipeline.seen["green"] >= 7 * LAPS and pipeline.seen["red"] >= 2 * LAPS


# --- scenes ---
#
# Each begins and ends with a run that leaves `status` green.


def paused_host_has_read_a_row_that_a_reload_drops(pipeline: Pipeline) -> None:
    pipeline.skip()
    dropped = pipeline.source.add(pipeline.night(2))
    # The look-back fills the first page, so the new row is on the second.
    with pipeline.paused(pipeline.a, "orders", count=2):
        pipeline.source.restore_without(dropped)
        pipeline.reload()
    pipeline.recover(pipeline.b)


def paused_host_is_about_to_publish_old_results(pipeline: Pipeline) -> None:
    pipeline.skip()
    pipeline.correct_a_row()
    with pipeline.paused(pipeline.a, "publish"):
        pipeline.deploy(model=pipeline.new_model())
        pipeline.recover(pipeline.b)
    expect(pipeline.status(), "green", "the status after the pause")


def old_code_runs_after_new_code(pipeline: Pipeline) -> None:
    pipeline.deploy(pipeline.a, model=pipeline.new_model())
    expect(pipeline.next_run(pipeline.a), "green", "the status after the new code")
    expect(pipeline.next_run(pipeline.b), "red", "the status after the old code")
    pipeline.install(pipeline.releases[-1])
    pipeline.recover(pipeline.b)


def revert_reuses_a_build(pipeline: Pipeline) -> None:
    model = pipeline.releases[-1].model
    pipeline.deploy(model=pipeline.new_model())
    expect(pipeline.next_run(), "green", "the status after the deploy")
    pipeline.deploy(model=model, build=pipeline.releases[-1].build)
    expect(pipeline.next_run(), "red", "the status after a revert with the same BUILD")
    pipeline.deploy()
    pipeline.recover(pipeline.a)


def host_dies_publishing_a_row_that_is_then_deleted(pipeline: Pipeline) -> None:
    """The night ends up with its old rows, and so with the stamp that it had before."""
    row = pipeline.source.add(pipeline.night(2))
    pipeline.skip()
    pipeline.kill(pipeline.a, "publish", pipeline.program.events["publish"])
    pipeline.source.change(row, deleted=True)
    expect(pipeline.next_run(), "green", "the status")


def row_is_corrected(pipeline: Pipeline) -> None:
    pipeline.correct_a_row()
    expect(pipeline.next_run(), "green", "the status")


def row_leaves_a_night(pipeline: Pipeline) -> None:
    pipeline.source.change(pipeline.old_rows()[0], night=pipeline.night(1))
    expect(pipeline.next_run(), "green", "the status")


def row_commits_out_of_order(pipeline: Pipeline) -> None:
    pipeline.source.add_out_of_order(pipeline.night(2))
    expect(pipeline.next_run(), "green", "the status")


def api_lists_a_deleted_row_twice(pipeline: Pipeline) -> None:
    source = pipeline.source
    source.lists_every_version = True
    source.change(source.add(pipeline.night(2)), deleted=True)
    expect(pipeline.next_run(), "green", "the status")

    published = pipeline.seen["publish"]
    expect(pipeline.next_run(), "green", "the status after the look-back")
    expect(pipeline.seen["publish"], published, "the steps of publishing after an idle hour")
    source.lists_every_version = False


def source_stalls_after_a_row_for_the_future(pipeline: Pipeline) -> None:
    pipeline.source.stalled_at = pipeline.source.add("2099-01-01").seq
    pipeline.skip(hours=48)
    expect(pipeline.run(pipeline.a), "red", "the status")
    assert "orders has no rows for last night" in pipeline.job["output"]
    pipeline.source.stalled_at = None
    pipeline.recover(pipeline.b)


def reload_is_deployed_over_before_it_runs(pipeline: Pipeline) -> None:
    pipeline.source.restore_without(pipeline.old_rows()[0])
    pipeline.reload()
    pipeline.deploy()
    expect(pipeline.next_run(), "green", "the status")


def open_night_is_pruned(pipeline: Pipeline) -> None:
    # Push that night's rows out of the look-back, which would load them again.
    for _ in range(4):
        pipeline.deliver(pipeline.night(1))
    expect(pipeline.next_run(), "green", "the status")
    is_accepted = pipeline.program.execute(f"delete from raw where night = '{pipeline.night(2)}'")
    expect(pipeline.next_run(), "green", "the status")
    assert not is_accepted


#: The scene that goes wrong without each safeguard.
SAFEGUARDS: dict[str, Callable[[Pipeline], None]] = {
    "fence against a reload": paused_host_has_read_a_row_that_a_reload_drops,
    "fence": paused_host_is_about_to_publish_old_results,
    "check for an older build": old_code_runs_after_new_code,
    "check for other code": revert_reuses_a_build,
    "build in the stamp": old_code_runs_after_new_code,
    "contents in the stamp": row_is_corrected,
    "deletion of the old stamp": host_dies_publishing_a_row_that_is_then_deleted,
    "count in the stamp": row_leaves_a_night,
    "look-back": row_commits_out_of_order,
    "comparison of seq": api_lists_a_deleted_row_twice,
    "limit to today": source_stalls_after_a_row_for_the_future,
    "reload": reload_is_deployed_over_before_it_runs,
    "check of deletes": open_night_is_pruned,
}


@every_program
def test_scenes(site: Site, program: type[Program]) -> None:
    pipeline = Pipeline(site, program)
    for scene in dict.fromkeys(SAFEGUARDS.values()):
        if scene is not open_night_is_pruned or issubclass(program, Warehouse):
            print(scene.__name__)
            scene(pipeline)


@pytest.mark.parametrize(
    ("program", "safeguard"),
    [pytest.param(program, it, id=f"{program.name}, {it}") for program in PROGRAMS for it in program.without],
)
def test_scene_goes_wrong_without(site: Site, program: type[Program], safeguard: str) -> None:
    pipeline = Pipeline(site, program, edits=program.without[safeguard])
    with pytest.raises(GreenButWrong):
        SAFEGUARDS[safeguard](pipeline)


# --- errors and repairs ---


@every_program
def test_error_names_a_malformed_row(site: Site, program: type[Program]) -> None:
    pipeline = Pipeline(site, program)
    source = pipeline.source
    _, row, _ = (source.add(pipeline.night(2)) for _ in range(3))
    pipeline.skip()
    for fields in [{"night": "5 January"}, {"amount": "free"}, {"deleted": None}]:
        source.malformed = {row.id: fields}
        expect(pipeline.run(pipeline.a), "red", f"the status after {fields}")
        assert f"load orders: id {row.id}" in pipeline.job["output"]
    source.malformed = {}
    pipeline.recover(pipeline.b)


def test_only_a_reload_repairs_the_rows_of_a_bad_loader(site: Site) -> None:
    pipeline = Pipeline(site, Bucket)
    pipeline.program.edits = [(r'return row \| \{"night"', 'return row | {"amount": 1, "night"')]
    pipeline.deploy()
    pipeline.correct_a_row()
    with pytest.raises(GreenButWrong):
        pipeline.next_run()

    pipeline.program.edits = []
    pipeline.deploy()
    with pytest.raises(GreenButWrong):
        pipeline.next_run()

    pipeline.reload()
    expect(pipeline.next_run(), "green", "the status after the reload")


@pytest.mark.parametrize("program", [Bucket, RustBucket], ids=lambda program: program.name)
def test_missing_raw_file_fails_the_run_until_a_reload(site: Site, program: type[Bucket]) -> None:
    pipeline = Pipeline(site, program)
    file = pipeline.program.manifest()["raw"][0]
    pipeline.bucket.request("DELETE", file)
    expect(pipeline.next_run(), "red", "the status")
    assert file in pipeline.job["output"]
    pipeline.reload()
    pipeline.recover(pipeline.a)


WAREHOUSES = [program for program in PROGRAMS if issubclass(program, Warehouse)]


@pytest.mark.parametrize("program", WAREHOUSES, ids=lambda program: program.name)
def test_repairs_of_a_warehouse(site: Site, program: type[Warehouse]) -> None:
    pipeline = Pipeline(site, program)
    source, warehouse = pipeline.source, pipeline.program
    oldest, night = pipeline.night(3), pipeline.night(2)

    def repair(purpose: str) -> None:
        assert warehouse.execute(re.sub(r"\d{4}-\d\d-\d\d", night, REPAIRS[purpose]))

    published = pipeline.seen["publish"]
    repair("rebuild")
    pipeline.operator.run("leaselock", "forget", "--force", "pipeline")
    pipeline.recover(pipeline.a)
    expect(pipeline.seen["publish"] - published, 1, "the nights that were rebuilt within the hour")

    # A night that fails doesn't hold up an older one.
    too_large = source.change(source.add(night), amount=10**9)
    source.add(oldest)
    expect(pipeline.next_run(), "red", "the status after a failed night")
    assert night in pipeline.job["output"]
    expect(warehouse.revenues()[oldest], source.revenues(night, model=1)[oldest], "the older night")

    repair("give up")
    with pytest.raises(GreenButWrong, match=f"'{night}': None"):
        pipeline.run(pipeline.a)
    source.change(too_large, deleted=True)

    expect(pipeline.next_run(), "green", "the status once the night's stamp has changed")
    repair("prune")
    repair("add")
    expect(pipeline.next_run(), "red", "the status while the new source has no rows")
    expect(re.findall(r"(\w+) has no rows", pipeline.job["output"])[-1:], ["refunds"], "the late source")
    expect(warehouse.revenues(), source.revenues(pipeline.night(0), model=1), "the nights after the pruning")
