"""The `keep_output` option, which stores an exception's message."""

import asyncio
import json
import subprocess

import pytest

import leaselock


def fail(*_):
    raise OSError("the disk is full")


async def fail_async(*_):
    fail()


def kept(command, url, key):
    shown = subprocess.run([command, "--store", url, "show", "--json", key], check=True, capture_output=True)
    return json.loads(shown.stdout).get("output")


@pytest.mark.parametrize("options, text", [({}, None), ({"keep_output": True}, "OSError: the disk is full")])
def test_message_is_stored_only_on_request(shared_url, command, options, text):
    store = leaselock.open(shared_url)
    with pytest.raises(OSError):
        store.once("blocking", **options).run(fail)
    with pytest.raises(OSError):
        asyncio.run(store.once_per("asyncio", "3650d", timezone="UTC", **options).run_async(fail_async))
    with pytest.raises(leaselock.ItemsFailed):
        store.each("batch", **options).run(["a"], fail)
    with pytest.raises(leaselock.ItemsFailed):
        asyncio.run(store.each("batch", **options).run_async(["b"], fail_async))

    for key in ["blocking", "asyncio", "batch/a", "batch/b"]:
        assert kept(command, shared_url, key) == text, key


def test_exception_without_a_readable_message_still_frees_the_key(store):
    class Odd(Exception):
        __str__ = fail

    def work():
        raise Odd

    with pytest.raises(Odd):
        store.once("a", keep_output=True).run(work)
    assert store.once("a").inspect()["state"] == "failed"
