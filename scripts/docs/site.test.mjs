// Tests the built site in Chromium. `./test site-in-browser` builds the site and runs this file.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { createRequire } from "node:module";
import { after, test } from "node:test";

// Use `require`, because `import` doesn't search NODE_PATH, where `./test` installs the package.
const { chromium } = createRequire(import.meta.url)("playwright-core");

const SITE = new URL("../../target/site/", import.meta.url);
const FILES = readdirSync(SITE, { recursive: true }).filter((file) => !file.startsWith("rustdoc/"));
const PAGES = FILES.filter((file) => /(^docs\/.*|README)\.html$/.test(file) && !file.endsWith("/index.html"));
const PICTURES = FILES.filter((file) => /^docs\/.*\.svg$/.test(file));

/** Maps terms that users of other locks search for to the page that must rank in the top five results. */
const SEARCHES = {
  mutex: "tools/locks",
  trylock: "tools/locks",
  reentrant: "tools/locks",
  unlock: "tools/locks",
  FIFO: "tools/locks",
  heartbeat: "concepts/leases",
  keepalive: "concepts/leases",
  "clock skew": "concepts/leases",
  "force unlock": "operate/stuck-lock",
  "stale lock": "operate/stuck-lock",
  deadlock: "operate/stuck-lock",
  "split brain": "concepts/leases",
  "GC pause": "concepts/leases",
  sequencer: "concepts/leases",
  "leader election": "tools/elections",
  singleton: "tools/elections",
  "exactly once": "tools/once",
  deduplication: "tools/once",
  idempotency: "tools/once",
  "concurrency limit": "tools/more-locks",
  rwlock: "tools/more-locks",
  multilock: "tools/more-locks",
  "countdown latch": "tools/more-locks",
  ShedLock: "tasks/cron",
  CronJob: "tasks/cron",
  SETNX: "tasks/migrating",
  Redlock: "tasks/migrating",
  flock: "tasks/migrating",
  "advisory lock": "tools/locks",
  IAM: "operate/clouds",
  mock: "tasks/testing",
};

const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath, args: ["--disable-quic"] });
after(() => browser.close());

async function openTab(width = 1280) {
  const tab = await browser.newPage({ viewport: { width, height: 900 } });
  tab.setDefaultTimeout(120_000);
  return tab;
}

function visit(tab, file) {
  return tab.goto(new URL(file, SITE).href);
}

/** Runs in the browser. Returns an excerpt of each element that overflows the main column or scrolls sideways. */
function findCutOffElements() {
  for (const panel of document.querySelectorAll("[role=tabpanel]")) panel.hidden = false;
  const edge = Math.min(document.querySelector("main").getBoundingClientRect().right, window.innerWidth);
  return [...document.querySelectorAll("main *")]
    .filter((element) => !element.closest(".buttons"))
    .filter(
      (element) => element.getBoundingClientRect().right > edge + 1 || element.scrollWidth > element.clientWidth + 1,
    )
    .map((element) => `${element.tagName}: ${element.textContent.slice(0, 60)}`);
}

/** Runs in the browser. Returns the labels that overflow the picture, or the smallest box around their centre. */
function findOverflowingTexts() {
  const texts = [...document.querySelectorAll("text")];
  // Test the worst case: this is the widest fallback font on common systems.
  for (const text of texts) text.style.fontFamily = "DejaVu Sans";
  const boxes = [document.documentElement, ...document.querySelectorAll("rect")].map((box) =>
    box.getBoundingClientRect(),
  );
  boxes.sort((a, b) => a.width * a.height - b.width * b.height);
  const overflowing = texts.filter((text) => {
    const { left, right, top, bottom } = text.getBoundingClientRect();
    const x = (left + right) / 2;
    const y = (top + bottom) / 2;
    const box = boxes.find((box) => box.left <= x && x <= box.right && box.top <= y && y <= box.bottom);
    return !box || left < box.left || right > box.right;
  });
  return overflowing.map((text) => text.textContent.trim());
}

/** Runs `find` on each file, and returns the findings prefixed with their file names. */
async function collect(tab, files, find) {
  assert.ok(files.length > 0, "the site has no such files");
  const found = [];
  for (const file of files) {
    await visit(tab, file);
    found.push(...(await tab.evaluate(find)).map((text) => `${file}: ${text}`));
  }
  return found;
}

for (const width of [1280, 390]) {
  test(`nothing is cut off in a window of ${width} pixels`, async () => {
    assert.deepEqual(await collect(await openTab(width), PAGES, findCutOffElements), []);
  });
}

test("the texts of the pictures fit their boxes", async () => {
  assert.deepEqual(await collect(await openTab(), PICTURES, findOverflowingTexts), []);
});

test("a language that is chosen on one page is shown on the next", async () => {
  const tab = await openTab();
  const shownCode = tab.locator("[role=tabpanel]:visible code").first();
  await visit(tab, "docs/tools/locks.html");
  assert.match(await shownCode.getAttribute("class"), /language-(console|sh)/);

  await tab.getByRole("tab", { name: "Rust" }).first().click();
  await visit(tab, "docs/tools/once.html");
  assert.match(await shownCode.getAttribute("class"), /language-rust/);
});

test("the table of contents leads to rustdoc", async () => {
  const tab = await openTab();
  await visit(tab, "docs/README.html");
  await tab.locator("main").getByRole("link", { name: "Rust reference" }).click();
  await tab.getByRole("link", { name: "Read it on this site" }).click();
  await tab.getByRole("heading", { name: "Crate leaselock" }).first().waitFor();
});

test("the search finds the words of other locks", async () => {
  const tab = await openTab();
  await visit(tab, "index.html?search=lease");
  await tab.locator("#mdbook-searchresults a").first().waitFor();
  const missed = [];
  for (const [words, page] of Object.entries(SEARCHES)) {
    await tab.locator("#mdbook-searchbar").fill(words);
    // The search is triggered by a key release.
    await tab.keyboard.press("End");
    await tab.locator("#mdbook-searchresults-header", { hasText: `'${words}'` }).waitFor();
    const results = await tab.locator("#mdbook-searchresults a").evaluateAll((links) => links.map((a) => a.pathname));
    const first = results.slice(0, 5).map((path) => path.replace(SITE.pathname, ""));
    if (!first.includes(`docs/${page}.html`)) missed.push(`${words}: ${first.join(", ")}`);
  }
  assert.deepEqual(missed, []);
});
