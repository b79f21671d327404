// Tests the output of `leaselock status --html` in Chromium.
//
// `./test morning-after` runs this after `test_morning_after.py` has written target/bad-night.html. These tests write
// target/bad-night.png, which is the source of the screenshot in the README.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { after, test } from "node:test";

// Use `require`, because `import` ignores NODE_PATH, which is where `./test` installs the package.
const { chromium } = createRequire(import.meta.url)("playwright-core");

const PHONE = 360;
const DESKTOP = 1000;
const SCHEDULED = ["run", "--once-per", "3650d", "--timezone", "UTC", "--keep-stderr"];

const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
});
after(() => browser.close());

/** Creates a store, and returns a function that runs the CLI against it and returns the CLI's stdout. */
function newStore(context) {
  const cwd = mkdtempSync(`${tmpdir()}/status-`);
  context.after(() => rmSync(cwd, { recursive: true }));
  const env = { PATH: process.env.PATH, LEASELOCK_CONFIG: "", LEASELOCK_STORE: `file://${cwd}` };
  return (args) => {
    const { status, stdout, stderr } = spawnSync(process.env.LEASELOCK_COMMAND, args, { cwd, env });
    assert.ok([0, 1].includes(status), `${stderr}`);
    return `${stdout}`;
  };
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
    for (const kind of ["succeeded", "failed", "died", "running", "paused"]) {
      const box = await page.locator(`.track .${kind}`).last().boundingBox();
      assert.ok(box.width >= 4 && box.x + box.width <= width, `${kind}: ${JSON.stringify(box)}`);
    }
    assert.equal(await page.locator(".lane:has(.died) span").first().innerText(), "web-2");
  }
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
