// The warehouse's pipeline of docs/tasks/pipelines.md, in Node.js. It uses that page's schema. Have cron run it every
// hour. SQLite parses the rows and returns sequence numbers as text, because JavaScript would round long ones.
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { open } from "leaselock";

const BUILD = 202701051430;
const LOOK_BACK = 1000;
const CODE = hash("sha256", readFileSync(import.meta.filename));
const UPSERT = `insert into raw
  select ?, value->>'id', value->>'seq', value->>'night', value->>'amount', value->>'deleted', token
  from fence, (select ? as value) where true
  on conflict (source, id) do update set seq = excluded.seq, night = excluded.night, amount = excluded.amount,
    deleted = excluded.deleted, loaded = excluded.loaded where excluded.seq > raw.seq`;

const store = open(process.env.LEASELOCK_STORE);
const db = new DatabaseSync("warehouse.db", { timeout: 5000 });

const read = (sql, ...values) => db.prepare(sql).all(...values);

function fenced(token, write) {
  db.exec("begin immediate");
  try {
    db.prepare("update fence set token = ?").run(token);
    write();
    db.exec("commit");
  } finally {
    if (db.isTransaction) db.exec("rollback");
  }
}

function save(source, page) {
  const upsert = db.prepare(UPSERT);
  for (const { id, value } of read("select value->'id' as id, value from json_each(?)", page)) {
    try {
      upsert.run(source, value);
    } catch (cause) {
      throw new Error(`id ${id}: ${cause.message}`, { cause });
    }
  }
}

async function load(token, source) {
  const start = `select format('%d', max(0, coalesce(max(seq), 0) - ${LOOK_BACK})) as since from raw where source = ?`;
  let [{ since }] = read(start, source);
  while (true) {
    const url = `${process.env.API}/${source}?since=${since}`;
    const response = await fetch(url, { signal: AbortSignal.timeout(60_000) });
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    const page = await response.text();
    const rows = JSON.parse(page);
    if (!Array.isArray(rows)) throw new Error("it sent no list");
    if (rows.length === 0) return;
    fenced(token, () => save(source, page));
    [{ since }] = read("select format('%d', max(value->>'seq')) as since from json_each(?)", page);
  }
}

function build(token, night, stamp) {
  const [{ revenue }] = read("select total(amount) as revenue from raw where night = ? and not deleted", night);
  fenced(token, () => db.prepare("replace into sales values (?, ?, ?)").run(night, revenue, stamp));
}

const pipeline = store.oncePer("pipeline", "@hourly", { maxHoldMs: 50 * 60_000, keepOutput: true });
await pipeline.run(async ({ token, check }) => {
  fenced(token, () => db.prepare("update fence set build = ?, code = ?").run(BUILD, CODE));
  for (const { name } of read("select name from sources")) {
    await load(token, name).catch((cause) => {
      throw new Error(`can't load ${name}: ${cause.message}`, { cause });
    });
  }

  const problems = read("select problem from late").map(({ problem }) => problem);
  for (const { night, stamp } of read("select night, stamp from stale order by night desc")) {
    check();
    try {
      build(token, night, stamp);
    } catch (error) {
      problems.push(`${night}: ${error.message}`);
    }
  }
  if (problems.length > 0) throw new Error(problems.join("\n"));
});
