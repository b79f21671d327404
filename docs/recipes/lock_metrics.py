# Turns each lock's events into Prometheus metrics, which you then serve as usual, for example with `start_http_server`.
# Needs prometheus-client. Run this before you acquire any lock.
#
# An event's fields, listed in docs/operate/monitoring.md, are attributes of the log record. `lock_event` is its name.
# Events are at info level, but `lost` is a warning unless the release itself finds the loss.
import logging

from prometheus_client import Counter, Histogram

BUCKETS = [0.1, 1, 10, 60, 300, 900, 3600]
WAIT = Histogram("leaselock_wait_seconds", "Time to acquire a lock", buckets=BUCKETS)
HOLD = Histogram("leaselock_hold_seconds", "Time that a lock was held", buckets=BUCKETS)
LOST = Counter("leaselock_lost", "Lost leases", ["reason"])


class LockMetrics(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        event = getattr(record, "lock_event", None)
        if event == "acquired":
            WAIT.observe(record.waited_ms / 1000)
        if event in ("released", "lost"):
            HOLD.observe(record.held_ms / 1000)
        if event == "lost":
            LOST.labels(record.reason).inc()


logging.basicConfig()
logging.getLogger("leaselock").addHandler(LockMetrics())
logging.getLogger("leaselock").setLevel(logging.INFO)
