"""Runs the handler in docs/recipes/lock_metrics.py, which turns lock events into Prometheus metrics."""

import subprocess
import sys

from prometheus_client.parser import text_string_to_metric_families

from checks import PATIENCE, ROOT

HANDLER = (ROOT / "docs/recipes/lock_metrics.py").read_text()

PROGRAM = """
import time
from leaselock.testing import FakeStore
from prometheus_client import REGISTRY, generate_latest

with FakeStore() as fake:
    with fake.store.lock("a"):
        fake.advance(100)
    guard = fake.store.lock("b").acquire()
    fake.lose_lease("b")
    while not REGISTRY.get_sample_value("leaselock_lost_total", {"reason": "broken"}):
        time.sleep(0.01)
print(generate_latest().decode())
"""


def test_handler_counts_waits_holds_and_losses():
    command = [sys.executable, "-c", f"{HANDLER}\n{PROGRAM}"]
    text = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True).stdout

    values = {it.name: it.value for family in text_string_to_metric_families(text) for it in family.samples}
    assert values["leaselock_wait_seconds_count"] == values["leaselock_hold_seconds_count"] == 2
    assert 100 <= values["leaselock_hold_seconds_sum"] < 100 + PATIENCE
    assert values["leaselock_lost_total"] == 1
