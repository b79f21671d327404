import assert from "node:assert/strict";
import { test } from "node:test";
import { LostError, open } from "leaselock";
import { fakeStore, withCode } from "./support.mjs";

const DAY = 86_400_000;

test("a cursor reaches the next period, and forget undoes it", async (t) => {
  const fake = fakeStore(t);
  const job = fake.store.oncePer("job", "3650d", { timezone: "UTC" });
  const received = [];
  const load = ({ cursor, setCursor }) => {
    setCursor(`${cursor ?? "2027-01-08T00:00:00Z"}é`);
    received.push(cursor);
    // The cursor is stored even though this isn't.
    return new Map();
  };

  await job.run(load);
  await fake.advance(3650 * DAY);
  await job.run(load);

  const first = "2027-01-08T00:00:00Zé";
  const { cursor, done } = await job.inspect();
  assert.deepEqual([cursor, done.cursor], [first, `${first}é`]);
  assert.equal((await job.forget({ force: true })).nextCursor, first);
  await job.run(load);
  assert.deepEqual(received, [null, first, first]);
});

for (const missing of [null, undefined, "", "undefined", "Invalid Date"]) {
  test(`the missing value ${JSON.stringify(missing)} keeps the cursor`, async (t) => {
    const fake = fakeStore(t);
    const received = [];

    for (const newest of ["100", missing, "200"]) {
      await fake.store.oncePer("job", "3650d", { timezone: "UTC" }).run(({ cursor, setCursor }) => {
        received.push(cursor);
        setCursor(newest);
      });
      await fake.advance(3650 * DAY);
    }

    assert.deepEqual(received, [null, "100", "100"]);
  });
}

test("an invalid or late cursor is refused", async () => {
  const job = open("memory:///").oncePer("job", "3650d", { timezone: "UTC" });
  let ended;

  await job.run((run) => {
    ended = run;
    run.setCursor("100");
    for (const text of ["x".repeat(16 * 1024 + 1), "\ud83d", 0, 200]) {
      assert.throws(() => run.setCursor(text), withCode("InvalidOptions"));
    }
  });

  assert.throws(() => ended.setCursor("200"), LostError);
  assert.equal((await job.inspect()).done.cursor, "100");
});
