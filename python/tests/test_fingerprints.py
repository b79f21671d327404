"""Equal requests have the same fingerprint in every language, and different requests don't."""

import json
import math
import os
import random
import shutil
import struct
import subprocess
import sys
from decimal import Decimal

import pytest

import leaselock
from conftest import PATIENCE, skip_or_fail

#: Prints a digest of each value's RFC 8785 canonical form, computed as in the JavaScript of the RFC's appendix A.
NODE = """
const canonical = (value) =>
  value === null || typeof value !== "object" ? JSON.stringify(value)
  : Array.isArray(value) ? `[${value.map(canonical)}]`
  : `{${Object.keys(value).sort().map((name) => `${JSON.stringify(name)}:${canonical(value[name])}`)}}`;
for (const value of JSON.parse(fs.readFileSync(0, "utf8"))) {
  const digest = require("node:crypto").createHash("sha256").update(canonical(value)).digest("hex");
  console.log(JSON.stringify([digest, JSON.stringify(value)]));
}
"""


def fingerprint(request):
    once = leaselock.open("memory:///").once("x", fingerprint=request)
    once.run(lambda: None)
    return once.inspect()["done"]["fingerprint"]


@pytest.mark.parametrize(
    "equal",
    [
        [{"amount": 5}, {"amount": 5.0}, {"amount": Decimal("5.00")}, '{ "amount": 5e0 }', b'{"amount":5}'],
        [{"to": "Köln", 7: (1, None)}, '{"7":[1,null],"to":"Köln"}'],
        [5.1, Decimal("5.10"), "5.1"],
    ],
)
def test_equal_requests_match(equal):
    assert len({fingerprint(request) for request in equal}) == 1


def test_different_requests_do_not_match():
    different = [[2**53], [2**53 + 1], [2**70], [2**70 + 1], [1], [True], ["1"], [Decimal("1.000000000000000001")]]
    different += ["1.1", "1.10", "\ud800", "\ud801", ["\ud800"], {1: "a", "1": "b"}, {"1": "b"}]
    assert len({fingerprint(request) for request in different}) == len(different)


def test_number_that_json_lacks_is_refused():
    for number in [math.nan, math.inf, Decimal("NaN")]:
        with pytest.raises(ValueError, match="fingerprint cannot contain"):
            fingerprint({"amount": number})


@pytest.mark.skipif(sys.platform == "win32", reason="`run` needs Unix")
def test_command_agrees(store, command):
    store.once("pay/1", fingerprint={"to": "Köln", "amount": 5.0}).run(lambda: None)
    for request, code in [('{"to":"Köln","amount":5}', 0), ('{"to":"Köln","amount":6}', 65)]:
        words = [command, "run", "--once", "--fingerprint", request, "pay/1", "--", "false"]
        assert subprocess.call(words, env={**os.environ, "LEASELOCK_STORE": store.url}, timeout=PATIENCE) == code


def test_javascript_agrees():
    if not shutil.which("node"):
        skip_or_fail("Node.js is not installed")
    rng = random.Random(1)
    doubles = [number for (number,) in struct.iter_unpack("d", rng.randbytes(80_000)) if math.isfinite(number)]
    requests = [
        doubles,
        [rng.random() * 10.0**power for power in range(-30, 30) for _ in range(50)],
        [10.0**power for power in range(-30, 30)] + [0, -0.0, 5e-324, sys.float_info.max, 2**53, 2.0**60],
        {chr(code): chr(code) for code in [*range(0x100), 0x2028, 0xFB33, 0xFFFF, 0x1F600]},
        {"b": {"10": [], "9": {}}, "a": [None, True, False]},
    ]
    node = subprocess.run(
        ["node", "-e", NODE], input=json.dumps(requests).encode(), stdout=subprocess.PIPE, check=True, timeout=PATIENCE
    )

    answers = [json.loads(line) for line in node.stdout.splitlines()]
    assert len(answers) == len(requests)
    for request, (digest, stringified) in zip(requests, answers, strict=True):
        assert fingerprint(request) == fingerprint(stringified) == digest
