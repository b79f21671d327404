import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { FencedError, open, Quorum } from "leaselock";
import { directory, emulator, fakeStore, withCode } from "./support.mjs";

async function refusesFormerHolder(store) {
  const lock = store.lock("table");
  const former = await lock.run(async ({ fence }) => {
    await fence().putFenced("latest", "[1]");
    return { fence: fence(), claimed: await fence().claim("manifest") };
  });

  await lock.run(async ({ fence, token }) => {
    await fence().putFenced("latest", "[2]");
    const manifest = await fence().claim("manifest");
    assert.deepEqual([manifest.path, manifest.token, fence().token, manifest.data], ["manifest", token, token, null]);
    await manifest.put('["Zoë"]');
  });

  await assert.rejects(former.fence.putFenced("latest", '["late"]'), FencedError);
  await assert.rejects(former.claimed.put('["late"]'), FencedError);
  await assert.rejects(former.fence.claim("manifest"), withCode("Lost"));
  assert.equal(former.claimed.data, null);
  assert.deepEqual(await store.objects().read("latest"), Buffer.from("[2]"));
  assert.deepEqual(await store.objects().read("manifest"), Buffer.from('["Zoë"]'));
}

test("a directory refuses the writes of a former holder", (t) => refusesFormerHolder(open(directory(t))));

test("so does a bucket", async (t) => {
  const store = emulator(t, "MINIO", { check: false });
  if (store) await refusesFormerHolder(store);
});

test("a plain file in a directory doesn't read as missing", async (t) => {
  const url = directory(t);
  const objects = open(url).objects();
  assert.equal(await objects.read("watermark.json"), null);

  writeFileSync(new URL(`${url}/watermark.json`), "[1]");

  await assert.rejects(objects.read("watermark.json"), withCode("UnreadableRecord"));
});

test("on S3, content other than JSON needs allowPadding", async (t) => {
  const store = emulator(t, "MINIO", { check: false });
  if (!store) return;

  await store.lock("a").run(async ({ fence }) => {
    for (const objects of [undefined, store.objects()]) {
      await assert.rejects(fence({ objects }).putFenced("state", "a,b\n"), withCode("InvalidOptions", /allowPadding/));
    }
    assert.equal(await store.objects().read("state"), null);
    await fence({ objects: store.objects({ allowPadding: true }) }).putFenced("state", "a,b\n");
  });

  assert.equal(String(await store.objects().read("state")), "a,b\n");
  assert.throws(() => store.objects({ allowPadding: "no" }), withCode("InvalidOptions"));
});

test("objects in place of the options are refused", async (t) => {
  const { store } = fakeStore(t);

  await store.lock("a").run(async ({ fence }) => {
    assert.throws(() => fence(store.objects()), withCode("InvalidOptions", /\{ objects \}/));
  });
});

test("the error for an object of another lock names the repair", async () => {
  const store = open("memory:///");
  const tokenOf = (name) => store.lock(name).run(({ token }) => token);
  const [right, wrong] = (await tokenOf("a")) < (await tokenOf("b")) ? ["a", "b"] : ["b", "a"];
  // Two locks can start at the same token, so acquire `wrong` again to put its token ahead.
  await tokenOf(wrong);
  await store.lock(wrong).run(({ fence }) => fence().putFenced("state", "[1]"));

  const refused = store.lock(right).run(({ fence }) => fence().claim("state"));

  await assert.rejects(refused, withCode("Fenced", /another store.*fences\.md#repair/s));
});

test("an attempt of once has a fence, which shuts out the attempt before it", async (t) => {
  const fake = fakeStore(t);

  const first = fake.store.once("report").run(async ({ fence }) => {
    await fake.loseLease("report");
    await fake.otherProcess.once("report").run((run) => run.fence().putFenced("report.csv", "second"));
    await fence().putFenced("report.csv", "first");
  });

  await assert.rejects(first, FencedError);
  assert.equal(String(await fake.store.objects().read("report.csv")), "second");
});

test("putNew never overwrites, and writes the bytes as they were at the call", async () => {
  const store = open("memory:///");
  const objects = store.objects();

  await store.lock("a").run(async ({ fence }) => {
    const bytes = new Uint8Array([1, 2, 255, 4]);
    const writing = fence().putNew("part", bytes.subarray(1, 3));
    bytes.fill(0);
    await writing;
    await assert.rejects(fence().putNew("part", "again"), withCode("AlreadyExists"));
  });
  await objects.putNew("empty", new Uint8Array());

  await assert.rejects(objects.putNew("part", "again"), withCode("AlreadyExists"));
  assert.deepEqual(await objects.read("part"), Buffer.from([2, 255]));
  assert.deepEqual(await objects.read("empty"), Buffer.alloc(0));
  assert.equal(await objects.read("absent"), null);
});

test("overlapping writes of a claimed object take effect in their order", async () => {
  const store = open("memory:///");

  await store.lock("a").run(async ({ fence }) => {
    const claimed = await fence().claim("counter");
    await Promise.all(["1", "2", "3", "4"].map((text) => claimed.put(text)));

    assert.equal(String(claimed.data), "4");
    assert.equal(String((await fence().claim("counter")).data), "4");
  });
});

test("a fence never guesses which token or which store is meant", async (t) => {
  const stores = [1, 2, 3].map(() => open(directory(t)));
  const elsewhere = open("memory:///").objects();

  await stores[0].lockAll(["a", "b"]).run(({ fence, tokens }) => {
    assert.equal(fence({ name: "b" }).token, tokens.b);
    for (const name of [undefined, "c"]) assert.throws(() => fence({ name }), withCode("InvalidOptions", /"a", "b"/));
  });
  await new Quorum(stores).lock("q").run(async ({ fence }) => {
    assert.throws(() => fence(), withCode("InvalidOptions", /quorum/));
    await fence({ objects: elsewhere }).putFenced("state", "1");
  });

  assert.equal(String(await elsewhere.read("state")), "1");
});

test("bad input is refused", async () => {
  const store = open("memory:///");

  const guard = await store.lock("a").acquire();
  for (const options of [
    { headers: { ETag: "1" } },
    { metadata: { a: 1 } },
    { metadata: { "a b": "1" } },
    { metadata: { a: "1\n" } },
    { metadata: { city: "Köln" } },
    { metadata: { a: "1".repeat(8192) } },
    { headers: { "Content-Disposition": 'attachment; filename="Köln.csv"' } },
    { headers: { "Content-Type": "a\rb" } },
    { objects: store },
    store.objects,
  ]) {
    assert.throws(() => guard.fence(options), withCode("InvalidOptions"));
  }
  for (const data of [undefined, { a: 1 }, 5, new ArrayBuffer(1)]) {
    await assert.rejects(guard.fence().putFenced("x", data), withCode("InvalidOptions", /string or a Uint8Array/));
  }
  for (const path of [undefined, "a.lock"]) await assert.rejects(guard.fence().claim(path), withCode("InvalidName"));
  await guard.release();

  assert.throws(() => guard.fence(), withCode("Lost"));
});
