// What `once` stores of a database row. The classes here have the shapes of those that database clients return.
import assert from "node:assert/strict";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { open, ResultMissingError } from "leaselock";
import { never, twoProcesses } from "./support.mjs";

const UUID = "0193b2c4-7a10-7d3e-9f41-5c6e8a2b1d07";

/** A class with private state and a `toJSON`, such as a decimal, an id or a secret. */
class Wrapper {
  #json;
  constructor(json) {
    this.#json = json;
  }
  toJSON() {
    return this.#json;
  }
}

class Decimal128 {
  bytes = Buffer.alloc(16);
  get _bsontype() {
    return "Decimal128";
  }
  toJSON() {
    return { $numberDecimal: "19.90" };
  }
  toString() {
    return "19.90";
  }
}

class PostgresInterval {
  days = 1;
  toISOString() {
    return "P0Y0M1DT0H0M0S";
  }
}

class Entity {
  id = 7;
}

class Order extends Entity {
  at = new Date(0);
}

class Model {
  dataValues = { id: 7, at: new Date(0) };
  toJSON() {
    return { ...this.dataValues };
  }
}

test("every caller gets a date, decimal, id or row in the same plain form", async (t) => {
  const [one, other] = twoProcesses(t);
  const epoch = "1970-01-01T00:00:00.000Z";
  const cases = [
    [new Date(0), epoch],
    [runInNewContext("new Date(0)"), epoch],
    ...["19.90", "-1.5e-30", UUID, "f".repeat(24)].map((text) => [new Wrapper(text), text]),
    [new URL("https://shop.example/receipt"), "https://shop.example/receipt"],
    [new Decimal128(), "19.90"],
    [new PostgresInterval(), "P0Y0M1DT0H0M0S"],
    [new Order(), { id: 7, at: epoch }],
    [new Model(), { id: 7, at: epoch }],
  ];

  for (const [index, [value, stored]] of cases.entries()) {
    assert.deepEqual(await one.once(`alone/${index}`).run(() => value), stored);
    assert.deepEqual(await one.once(`row/${index}`).run(() => [{ value }]), [{ value: stored }]);
    assert.deepEqual(await other.once(`row/${index}`).run(never), [{ value: stored }]);
  }
});

const skip = !globalThis.Temporal && "this Node.js was built without Temporal, as conda-forge's is";

test("a Temporal value is stored as its string", { skip }, async () => {
  const store = open("memory:///");
  const parsed = [
    [Temporal.Instant, "2027-01-08T17:00:00.123456789Z"],
    [Temporal.ZonedDateTime, "2027-01-08T18:00:00+01:00[Europe/Berlin]"],
    [Temporal.PlainDateTime, "2027-01-08T18:00:00"],
    [Temporal.PlainDate, "2027-01-08[u-ca=gregory]"],
    [Temporal.PlainTime, "18:00:00"],
    [Temporal.PlainYearMonth, "2027-01"],
    [Temporal.PlainMonthDay, "01-08"],
    [Temporal.Duration, "-P1Y2M3W4DT5H6M7.5S"],
  ];

  for (const [index, [type, text]] of parsed.entries()) {
    assert.deepEqual(await store.once(`row/${index}`).run(() => ({ at: type.from(text) })), { at: text });
  }
});

test("an instance that JSON would damage is missing, and the error says where it is", async () => {
  class Account extends Entity {
    #cents = 5;
    get cents() {
      return this.#cents;
    }
  }
  class Savings extends Account {}
  const withToJson = (Class) =>
    class extends Class {
      id = 7;
      toJSON() {
        return { id: 7 };
      }
    };
  const store = open("memory:///");
  const values = [
    new Date(Number.NaN),
    ...["[redacted]", "Secret:***", "**********", "****4242", "", "NaN", "-Infinity", null].map(
      (json) => new Wrapper(json),
    ),
    new Account(),
    new Savings(),
    new (withToJson(Map))(),
    new (withToJson(Error))(),
    Buffer.from("123"),
  ];

  for (const [index, value] of values.entries()) {
    const once = store.once(`a/${index}`);
    const first = await once.run(() => ({ value })).catch((error) => error);

    assert.ok(first instanceof ResultMissingError && first.result.value === value, `case ${index}`);
    await assert.rejects(once.run(never), { code: "ResultMissing", message: /result\.value is an/ });
  }
});

test("a scheduled job's caller keeps its own row, which is not stored", async () => {
  const store = open("memory:///");

  for (const [index, row] of [{ at: new Date(0) }, [new Wrapper(UUID)], new Entity(), new Model()].entries()) {
    const job = store.oncePer(`job/${index}`, "3650d", { timezone: "UTC" });

    assert.equal(await job.run(() => row), row);
    assert.equal(await job.run(never), undefined);
  }
});

test("a fingerprint takes an instance as its toJSON or its fields, whatever a result would store", async () => {
  const store = open("memory:///");
  const pairs = [
    [new Decimal128(), { $numberDecimal: "19.90" }],
    [new PostgresInterval(), { days: 1 }],
    [new Wrapper("5 apples"), "5 apples"],
  ];

  for (const [index, [instance, data]] of pairs.entries()) {
    await store.once(`a/${index}`, { fingerprint: Buffer.from(JSON.stringify({ data })) }).run(() => "first");
    assert.equal(await store.once(`a/${index}`, { fingerprint: { data: instance } }).run(never), "first");
  }
});
