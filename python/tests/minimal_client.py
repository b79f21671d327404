"""An S3 client for plain locks and `once`, written from "A minimal client" in docs/internals/protocol.md.

It shows that those rules are sufficient, so it must not use leaselock or do anything that the page doesn't describe.
"Rule N" refers to the rules on that page. A real client would also renew in the background and validate names.

To test your own client, use the files in docs/vectors. Each is a JSON array, and each item's `about` describes the
case. An item also has:

- keys.json: a `prefix` and a `name`, with the resulting `key` and `queue` prefix, or with `refused` naming the invalid
  input.
- records.json: a `record` or `text` at a `key`, and its `meaning`: `free`, `held`, `done`, `corrupt` or `newer`. The
  last two name the `fault`. A held item says whether its entry `expires` under rule 7, and where its `ticket` is.
- tickets.json: a ticket's `name`, its parts, and the `entry_id` it gets if admitted with `token`. Some names are
  `ignored` instead.
- fingerprints.json: a `description`, the text that is `digested` for it, and the `fingerprint`.
"""

import datetime
import email.utils
import json
import re
import secrets
import socket
import time
import uuid

from botocore.exceptions import BotoCoreError, ClientError

#: How many seconds a bucket's `Date` header may lag behind its clock.
MARGIN = 4


class Unreadable(Exception):
    """The record is corrupt, or this client doesn't support it. The argument is the offending field."""


class Lost(Exception):
    """The lease has ended."""


def key_of(name):
    """Returns the object key for the lock `name`, relative to the prefix."""
    encoded = ""
    for byte in name.encode():
        is_leading_dot = chr(byte) == "." and not encoded.rpartition("/")[2].replace("%2E", "")
        stays = byte < 128 and not is_leading_dot and chr(byte) not in '"#%*<>?[\\]^`{|}~'
        encoded += chr(byte) if stays else f"%{byte:02X}"
    return f"{encoded}.lock"


def ticket_key(key, entry):
    return f".leaselock/queue/{key}/{entry['ticket']}.ticket"


def expires_by_itself(entry):
    return entry.get("ticket") is None or entry.get("final") is True


def whole(least, most):
    return lambda value: type(value) is int and least <= value <= most


def text(pattern):
    return lambda value: isinstance(value, str) and re.fullmatch(pattern, value, re.DOTALL)


def list_of(most):
    return lambda value: isinstance(value, list) and len(value) <= most


ID = text(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
TIME = text(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
TICKET = text(r"\d+=[0-9a-f-]{36}=\d+=[xs]\d+=\d*(=[a-zA-Z0-9._-]*){2,3}")
TOKEN = whole(0, 2**52)


def require(fields, path, **rules):
    for name, rule in rules.items():
        if not isinstance(fields, dict) or not rule(fields.get(name)):
            raise Unreadable(path + name)


def require_owner(fields, path):
    require(fields.get("owner"), path + "owner.", label=text(".*"), host=text(".*"))


def parse(key, body):
    """Parses the record stored at `key`. Optional fields are validated only if this client uses them."""
    try:
        record = json.loads(body)
    except ValueError:
        raise Unreadable("") from None
    kinds = "ticket" if key.endswith(".ticket") else "lock|once"
    require(record, "", format=whole(1, 1), kind=text(kinds), token=TOKEN, nonce=text("[0-9a-fA-F]{32}"))
    require(record, "", holders=list_of(1), limit=whole(1, 1), history=list_of(16), place=lambda it: it in (None, key))
    issued = whole(0, record["token"])

    for entry in record["holders"]:
        path = "holders[0]."
        require(entry, path, id=ID, token=issued, mode=text("exclusive"), permits=whole(1, 1), renewals=whole(0, 2**64))
        require(entry, path, ttl_ms=whole(1000, 86_400_000), acquired_at=TIME, renewed_at=TIME, expires_at=TIME)
        require_owner(entry, path)
        if entry.get("ticket") is not None:
            require(entry, path, ticket=TICKET)

    for index, past in enumerate(record["history"]):
        require(past, f"history[{index}].", id=ID, token=TOKEN, to=TIME, ended=text(".*"), **{"from": TIME})
        require_owner(past, f"history[{index}].")

    if record["kind"] == "once" and record.get("attempts") is not None:
        require(record, "", attempts=whole(1, 2**32 - 1))
    if record["kind"] == "once" and (done := record.get("done")) is not None:
        if any(entry.get("run") is True for entry in record["holders"]):
            raise Unreadable("done")
        require(done, "done.", at=TIME, token=issued)
        require_owner(done, "done.")
        if "result" not in done and done.get("result_missing") is None:
            raise Unreadable("done.result")
    if record["kind"] == "once" and (period := record.get("period")) is not None:
        require(period, "period.", start=TIME, end=TIME, schedule=text(".*"), missed=whole(0, 2**32 - 1))
        if (earlier := period.get("last_success")) is not None:
            require(earlier, "period.last_success.", start=TIME)
            require(earlier.get("done"), "period.last_success.done.", at=TIME, token=issued)
    return record


def timestamp(seconds_from_now=0):
    return datetime.datetime.fromtimestamp(time.time() + seconds_from_now, datetime.timezone.utc).isoformat()


def remove_entry(record, ended):
    """Moves the holder's entry to the history (rule 6)."""
    entry = record["holders"].pop()
    past = {name: entry[name] for name in ("id", "token", "owner")}
    past.update({"from": entry["acquired_at"], "to": timestamp(), "ended": ended})
    is_run = entry.get("run") is True
    if is_run:
        past["run"] = True
    if pending := break_of(record, entry["id"]):
        record["breaks"].remove(pending)
        past.update(by=pending.get("by"), reason=pending.get("reason"))
        if ended != "finished":
            past["ended"] = "broken"
    if past["ended"] == "finished":
        record.pop("attempts", None)
    elif is_run and past["ended"] != "released":
        record["attempts"] = (record.get("attempts") or 0) + 1
    record["history"] = [*record["history"], past][-16:]
    record.pop("place", None)


def break_of(record, entry_id):
    return next((pending for pending in record.get("breaks") or [] if pending["id"] == entry_id), None)


class Client:
    """One contender. `s3` is a boto3 client, and `monotonic` is a clock that returns seconds."""

    def __init__(self, s3, bucket, prefix, monotonic=time.monotonic):
        self.s3, self.bucket, self.monotonic = s3, bucket, monotonic
        self.prefix = prefix + "/" if prefix else ""
        self.seen = {}
        self.latest_store_time = None

    def read(self, key):
        """Returns the record and its version, or None for both if the object doesn't exist (rule 1)."""
        sent = self.monotonic()
        try:
            answer = self.s3.get_object(Bucket=self.bucket, Key=self.prefix + key)
        except self.s3.exceptions.NoSuchKey as missing:
            headers = missing.response["ResponseMetadata"]["HTTPHeaders"]
            if int(headers.get("age", 0)) > 0:
                raise
            date = email.utils.parsedate_to_datetime(headers["date"]).timestamp()
            self.latest_store_time = date + MARGIN + (self.monotonic() - sent)
            return None, None
        return parse(key, answer["Body"].read()), answer["ETag"]

    def write(self, key, record, version):
        """Writes the record conditionally, and returns whether the write was acknowledged (rule 2)."""
        record["nonce"] = secrets.token_hex(16)
        condition = {"IfMatch": version} if version else {"IfNoneMatch": "*"}
        attributes = {"ContentType": "application/json", "CacheControl": "no-store"}
        try:
            self.s3.put_object(
                Bucket=self.bucket, Key=self.prefix + key, Body=json.dumps(record), **condition, **attributes
            )
        except (BotoCoreError, ClientError):
            found, _ = self.read(key)
            return found is not None and found["nonce"] == record["nonce"]
        return True

    def try_acquire(self, name, ttl=30, kind="lock"):
        """Returns a lease, or None if the lock is busy or the work is done (rule 3)."""
        key = key_of(name)
        record, version = self.read(key)
        if record is None:
            counter = int(self.latest_store_time * 1_000_000)
            record = {"format": 1, "kind": kind, "token": counter, "holders": [], "limit": 1, "history": []}
        if kind == "once" and record.get("period") is not None:
            raise Unreadable("period")
        if kind == "once" and record.get("done") is not None:
            return None
        if record["holders"]:
            if not self.has_ended(key, record["holders"][0]):
                return None
            remove_entry(record, "expired")

        record["token"] += 1
        entry = {"id": str(uuid.uuid4()), "token": record["token"], "mode": "exclusive", "permits": 1, "renewals": 0}
        entry.update(
            ttl_ms=ttl * 1000, acquired_at=timestamp(), owner={"label": "minimal", "host": socket.gethostname()}
        )
        if kind == "once":
            record["kind"] = "once"
            entry["run"] = True
        record["holders"] = [{**entry, **times_of_renewal(ttl)}]
        sent = self.now()
        return Lease(self, key, entry, sent) if self.write(key, record, version) else None

    def has_ended(self, key, entry):
        """Returns whether `entry` has ended. If it's under an expired ticket, ends that ticket first (rule 8)."""
        if expires_by_itself(entry):
            return self.has_expired(key, entry)
        key = ticket_key(key, entry)
        ticket, version = self.read(key)
        if ticket is None or not ticket["holders"]:
            return True
        if not self.has_expired(key, ticket["holders"][0]):
            return False
        remove_entry(ticket, "expired")
        return self.write(key, ticket, version)

    def has_expired(self, key, entry):
        """Returns whether `entry`, which must have just been read, has expired (rule 7)."""
        state, now = (entry["id"], entry["token"], entry["renewals"]), self.monotonic()
        if key not in self.seen or self.seen[key][0] != state:
            self.seen[key] = (state, now)
        return now - self.seen[key][1] >= 1.02 * entry["ttl_ms"] / 1000 + 0.05

    def now(self):
        return self.monotonic(), time.time()


def times_of_renewal(ttl):
    return {"renewed_at": timestamp(), "renews_at": timestamp(ttl / 3), "expires_at": timestamp(ttl)}


class Lease:
    """A hold on a lock. The caller must call `renew` every third of the TTL."""

    def __init__(self, client, key, entry, sent):
        self.client, self.key, self.sent = client, key, sent
        self.id, self.token, self.ttl = entry["id"], entry["token"], entry["ttl_ms"] / 1000
        self.is_in_time = self.is_trusted = True

    def is_held(self):
        return self.is_trusted and self.is_before_deadline()

    def is_before_deadline(self):
        """Returns whether both clocks still put us before the lease's deadline (rule 4)."""
        now = self.client.now()
        if max(now[0] - self.sent[0], now[1] - self.sent[1]) >= 0.9 * self.ttl:
            self.is_in_time = False
        return self.is_in_time

    def read(self):
        record, version = self.client.read(self.key)
        if record is None or [entry["id"] for entry in record["holders"]] != [self.id]:
            self.is_trusted = False
            raise Lost("the entry is gone")
        return record, version

    def renew(self):
        """Renews the lease, or raises `Lost` (rule 5)."""
        while self.is_held():
            record, version = self.read()
            if break_of(record, self.id):
                self.is_trusted = False
                raise Lost("the lease was broken")
            entry = record["holders"][0]
            entry.update(times_of_renewal(self.ttl), renewals=entry["renewals"] + 1)
            sent = self.client.now()
            if self.client.write(self.key, record, version) and self.is_held():
                self.sent = sent
                return
        raise Lost("the lease has ended")

    def release(self):
        """Releases the lock (rule 6). A missing entry isn't an error: an earlier attempt may have removed it."""
        self.is_trusted = False
        while self.is_before_deadline():
            try:
                record, version = self.read()
            except Lost:
                return
            remove_entry(record, "released")
            if self.client.write(self.key, record, version):
                return

    def finish(self, result):
        """Records that the `once` work succeeded."""
        self.is_trusted = False
        while True:
            record, version = self.read()
            record["done"] = {
                "result": result,
                "at": timestamp(),
                "token": self.token,
                "owner": record["holders"][0]["owner"],
            }
            remove_entry(record, "finished")
            if self.client.write(self.key, record, version):
                return
