#!/usr/bin/env node
// Prints the site's Node.js reference, from the declarations in node/dist, the same ones that a user's editor shows.
// Fails if json.md doesn't explain a field that the package shares with the CLI's JSON output.
//
// TypeScript 6 must be on NODE_PATH, because version 7's compiler can no longer be used as a library.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";

const ts = createRequire(import.meta.url)("typescript");
const DECLARATIONS = new URL("../../node/dist/", import.meta.url);
const JSON_PAGE = readFileSync(new URL("../../docs/reference/json.md", import.meta.url), "utf8");

const INTRODUCTION = `\
# Node.js reference

This page has the types of the package \`leaselock\` with their comments, as your editor shows them. If you are new to
the package, begin with its [README](../../node/README.md). [Options](options.md) has the details of each option,
under its name in Python. A type without a declaration below its heading is an interface.`;

/** The exports that most readers look for. The rest follow in alphabetical order, with errors last. */
const FIRST = ["open", "Store", "Lock", "Guard", "OwnedGuard", "Once", "Run"];

/** Maps interfaces to the matching objects in the CLI's JSON output, whose fields json.md explains. */
const JSON_OBJECTS = {
  BatchInfo: "batch count",
  Completed: "done",
  HolderInfo: "holder",
  LockInfo: "lock",
  Owner: "owner",
  PastHolder: "past holder",
  PeriodInfo: "period",
  Verdict: "verdict",
  WaiterInfo: "waiter",
};

function parse(name) {
  return ts.createSourceFile(name, readFileSync(new URL(name, DECLARATIONS), "utf8"), ts.ScriptTarget.Latest, true);
}

function nameOf(node) {
  if (ts.isVariableStatement(node)) return nameOf(node.declarationList.declarations[0]);
  return ts.isConstructorDeclaration(node) ? "constructor" : node.name?.getText();
}

/** The package's declarations, grouped by name. An overloaded function has several. */
const declarations = Map.groupBy(
  readdirSync(DECLARATIONS)
    .filter((name) => name.endsWith(".d.ts"))
    .flatMap((name) => [...parse(name).statements]),
  nameOf,
);

function hasModifier(node, ...words) {
  return (node.modifiers ?? []).some((modifier) => words.includes(modifier.getText()));
}

/** Returns the names that a package entry point exports, in the order they appear on the page. */
function exportsOf(entry) {
  const names = parse(entry).statements.flatMap((statement) => {
    if (ts.isExportDeclaration(statement)) return statement.exportClause.elements.map(nameOf);
    return hasModifier(statement, "export") ? [nameOf(statement)] : [];
  });
  const rank = (name) => (FIRST.includes(name) ? FIRST.indexOf(name) : FIRST.length + Number(name.includes("Error")));
  return [...new Set(names)].sort().sort((left, right) => rank(left) - rank(right));
}

/** Returns a declaration as a single line, without its members or comments. */
function signature(node) {
  // Omit a conditional type's branches, which are less informative than its comment.
  if (ts.isTypeAliasDeclaration(node) && ts.isConditionalTypeNode(node.type)) {
    return `type ${nameOf(node)}<${node.typeParameters.map(nameOf).join(", ")}>`;
  }
  const end = node.members ? node.members.pos - 1 : node.end;
  return node
    .getSourceFile()
    .text.slice(node.getStart(), end)
    .replace(/\/\*\*.*?\*\//gs, "")
    .replace(/\s+/g, " ")
    .replace(/^(export |declare |readonly )+|[; ]+$/g, "")
    .replace(/; }/g, " }")
    .replace(/^(\w+\?: .*) \| undefined$/, "$1")
    .replace(/^get (\w+)\(\)/, "$1");
}

/** Converts a doc comment to Markdown. Examples become text, since they call functions the reader would write. */
function prose(node) {
  return (node.jsDoc?.at(-1).getText() ?? "")
    .replace(/^\/\*\*|\*\/$/g, "")
    .replace(/^ *\* ?/gm, "")
    .trim()
    .replace(/```\w+/g, "```text")
    .replace(/\{@link ([\w.]+)\}/g, "`$1`")
    .replace(/^@throws \{(\w+)\}/gm, (_, error) => `- Throws [\`${error}\`](#${error.toLowerCase()}):`)
    .replace(/^@param (\w+)( -)?/gm, "- `$1`:")
    .replace(/^@(\w+)/gm, (_, tag) => assert.fail(`${nameOf(node)}: the reference cannot show the tag @${tag}`));
}

function describe(overloads) {
  return overloads.flatMap((node) => {
    const repeatsHeading = signature(node) === `interface ${nameOf(node)}`;
    return repeatsHeading ? [prose(node)] : [`\`${signature(node)}\``, prose(node)];
  });
}

/** Lists the fields with their types, and links to the section of json.md that explains them. */
function describeAsJson(properties, object) {
  const section = JSON_PAGE.split(`\n### ${object}\n`)[1].split("\n#")[0];
  for (const property of properties) {
    const field = nameOf(property).replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    assert(section.includes(`\`${field}\``), `json.md does not explain the field ${field} of "${object}"`);
  }
  const fields = properties.map((property) => `\`${signature(property)}\``).join(", ");
  return `Its fields are [as in JSON](json.md#${object.replaceAll(" ", "-")}): ${fields}.`;
}

function isCallable(member) {
  if (ts.isMethodDeclaration(member) || ts.isMethodSignature(member) || ts.isConstructorDeclaration(member))
    return true;
  return member.type !== undefined && ts.isFunctionTypeNode(member.type);
}

function* paragraphsOf(name) {
  const overloads = declarations.get(name);
  yield `## ${name}`;
  yield* describe(overloads);

  const members = (overloads[0].members ?? []).filter(
    (member) => !hasModifier(member, "private", "protected") && !nameOf(member).startsWith("#"),
  );
  const properties = members.filter((member) => !isCallable(member));
  if (name in JSON_OBJECTS) {
    yield describeAsJson(properties, JSON_OBJECTS[name]);
  } else {
    yield properties
      .map((property) => [`- \`${signature(property)}\``, prose(property)].filter(Boolean).join(": "))
      .map((item) => item.replace(/\n(?=.)/g, "\n  "))
      .join("\n");
  }

  for (const [method, overloads] of Map.groupBy(members.filter(isCallable), nameOf)) {
    yield method.startsWith("[") ? `### ${name}\\${method}` : `### ${name}.${method}`;
    yield* describe(overloads);
  }
}

const paragraphs = [INTRODUCTION];
for (const name of exportsOf("index.d.ts")) paragraphs.push(...paragraphsOf(name));
paragraphs.push("## leaselock/testing", 'Import what follows from `"leaselock/testing"`.');
for (const name of exportsOf("testing.d.ts")) paragraphs.push(...paragraphsOf(name));
console.log(paragraphs.filter(Boolean).join("\n\n"));
