// Tests the output of `leaselock status --html` in Chromium.
//
// `./test morning-after` runs this after `test_morning_after.py` has written target/bad-night.html. These tests write
// target/bad-night.png, which is the source of the screenshot in the README.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

// Use `require`, because `import` ignores NODE_PATH, which is where `./test` installs the package.
const { chromium } = createRequire(import.meta.url)("playwright-core");

const PHONE = 360;
const DESKTOP = 1200;
const SCHEDULED = ["run", "--once-per", "3650d", "--timezone", "UTC", "--keep-stderr"];

const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
});
after(() => browser.close());

/**
 * Creates a store, and returns a function that runs the CLI against it and returns the CLI's stdout. The function's
 * `start` method runs the CLI in the background until the test ends.
 */
function newStore(context) {
  const cwd = mkdtempSync(`${tmpdir()}/status-`);
  const started = [];
  context.after(async () => {
    for (const { child, exit } of started) {
      child.kill();
      await exit;
    }
    rmSync(cwd, { recursive: true });
  });
  const env = { PATH: process.env.PATH, LEASELOCK_CONFIG: "", LEASELOCK_STORE: `file://${cwd}` };
  const run = (args) => {
    const { status, stdout, stderr } = spawnSync(process.env.LEASELOCK_COMMAND, args, { cwd, env });
    assert.ok([0, 1].includes(status), `${stderr}`);
    return `${stdout}`;
  };
  run.start = (args) => {
    const child = spawn(process.env.LEASELOCK_COMMAND, args, { cwd, env, stdio: "ignore" });
    started.push({ child, exit: once(child, "exit") });
  };
  return run;
}

/** Opens the page, and checks that it makes no requests and fits within `width`. */
async function open(html, width) {
  const page = await browser.newPage({ viewport: { width, height: 300 } });
  const requests = [];
  page.on("request", (request) => requests.push(request.url()));
  await page.setContent(html);
  assert.deepEqual(requests, []);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
  return page;
}

test("the bad night has a bar for each kind of hold, also on a phone", async () => {
  for (const [width, picture] of [
    [PHONE, "bad-night-phone"],
    [DESKTOP, "bad-night"],
  ]) {
    const page = await open(readFileSync("target/bad-night.html", "utf8"), width);
    // Remove the temporary store's URL, which would mean nothing to README readers.
    await page.evaluate(() => document.querySelector("h1 + p").replaceChildren());
    await page.screenshot({ path: `target/${picture}.png`, fullPage: true });

    assert.match(await page.locator("pre").last().innerText(), /No space left on device/);
    for (const kind of ["succeeded", "failed", "died", "running", "waiting", "paused"]) {
      const box = await page.locator(`.track .${kind}`).last().boundingBox();
      assert.ok(box.width >= 4 && box.x + box.width <= width, `${kind}: ${JSON.stringify(box)}`);
    }
    assert.equal(await page.locator(".lane:has(.died) span").first().innerText(), "web-2");
  }
});

test("a state has one colour as a word, as a period, as a bar and in the legends", async () => {
  const page = await open(readFileSync("target/bad-night.html", "utf8"), DESKTOP);
  const colours = (selector) =>
    page
      .locator(selector)
      .evaluateAll((all) => all.map((it) => getComputedStyle(it)[it.matches("i") ? "backgroundColor" : "color"]));

  const seen = new Set();
  for (const state of [".ok, .succeeded", ".failing, .failed", ".running", ".waiting", ".paused", ".died", ".missed"]) {
    const [colour, ...others] = await colours(state);
    assert.deepEqual(new Set(others), new Set([colour]), state);
    assert.ok(!seen.has(colour), state);
    seen.add(colour);
  }
});

test("a waiting job has its schedule and its lock, all as text", { timeout: 120_000 }, async (context) => {
  const leaselock = newStore(context);
  const markup = `"><u id="x">&amp;`;
  const lock = `<u>${"w".repeat(150)}`;
  leaselock(["acquire", "--ttl", "1h", "--owner", markup, "--note", markup, "--handle", "hung", lock]);
  leaselock.start([...SCHEDULED, "<u>job", "--", process.env.LEASELOCK_COMMAND, "run", lock, "--", "true"]);
  while (!leaselock(["status"]).includes("waiting")) await setTimeout(200, null, { signal: context.signal });
  const { next_due_at: due, schedule } = JSON.parse(leaselock(["status", "--json"]));

  for (const width of [PHONE, DESKTOP]) {
    const page = await open(leaselock(["status", "--html", "", "--has-leader", "<u>svc"]), width);
    const texts = (selector) => page.locator(selector).allTextContents();

    assert.equal(await page.locator("u").count(), 0);
    assert.deepEqual(await texts(".state"), ["waiting", "absent", "held"]);
    assert.deepEqual(await texts(".schedule"), [schedule]);
    assert.deepEqual(await texts(".due time"), [`${due.slice(0, 10)} ${due.slice(11, 19)}`]);
    assert.deepEqual(await texts("#locks .name"), ["<u>svc", lock]);
    assert.deepEqual(await texts(".blocks"), ["", "<u>job"]);
    assert.ok((await texts("#locks .why"))[1].startsWith(`held by ${markup} on `));
  }
});

test("the page warns once it is old, whether it was left open or is opened late", async (context) => {
  const html = newStore(context)(["status", "--html"]);
  const minutes = (count) => count * 60_000;
  const session = await browser.newContext();
  await session.clock.install();
  const [early, late] = [await session.newPage(), await session.newPage()];
  const isWarning = (page) => page.locator("#old").isVisible();

  await early.setContent(html);
  await session.clock.fastForward(minutes(15));
  assert.equal(await isWarning(early), false);
  await session.clock.fastForward(minutes(6));
  await late.setContent(html);
  assert.deepEqual([await isWarning(early), await isWarning(late)], [true, true]);
});

test("markup in names, notes and output stays text", async (context) => {
  const leaselock = newStore(context);
  const markup = `"></pre></table><u id="x">&amp;</u><!--`;
  const longWord = "w".repeat(150);
  const name = `a&amp;'b/${longWord}`;
  leaselock([...SCHEDULED, name, "--", "sh", "-c", 'echo "$0" >&2; exit 1', markup + longWord]);
  leaselock(["acquire", "--ttl", "1h", "--owner", markup, "--note", markup, "--handle", "pause", name]);

  for (const width of [PHONE, DESKTOP]) {
    const page = await open(leaselock(["status", "--html"]), width);

    assert.equal(await page.locator("u").count(), 0);
    assert.deepEqual(await page.locator(".name").allTextContents(), [name]);
    assert.equal(await page.locator("pre").textContent(), markup + longWord);
    const why = await page.locator(".why").textContent();
    assert.ok(why.includes(`held by ${markup} on `), why);
  }
});

test("300 jobs have a row and a lane each, and the failing ones come first", async (context) => {
  const leaselock = newStore(context);
  for (let number = 0; number < 300; number++) {
    leaselock([...SCHEDULED, `job-${number}`, "--", number % 100 === 99 ? "false" : "true"]);
  }

  for (const width of [PHONE, DESKTOP]) {
    const page = await open(leaselock(["status", "--html"]), width);

    assert.equal(await page.title(), "3 of 300 need attention");
    const names = await page.locator(".name").allTextContents();
    assert.deepEqual([names.length, ...names.slice(0, 3)], [300, "job-199", "job-299", "job-99"]);
    assert.equal(await page.locator(".job").count(), 300);
  }
});
