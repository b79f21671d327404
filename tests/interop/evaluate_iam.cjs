// Evaluates requests with a third-party simulator of AWS IAM policies. Run by test_permissions.py.
//
// Reads JSON from stdin with these fields:
// - `identity`: the identity policies.
// - `bucket`: the bucket policy.
// - `requests`: for each request, a list of the permissions it needs.
//
// Prints true (allowed) or false for each request.
const { readFileSync } = require("node:fs");
const { runSimulation } = require("@cloud-copilot/iam-simulate");

const ACCOUNT = "111122223333";
const { identity, bucket, requests } = JSON.parse(readFileSync(0, "utf8"));

async function isAllowed({ action, resource, context }) {
  const simulation = {
    request: {
      principal: `arn:aws:iam::${ACCOUNT}:role/leaselock`,
      action,
      resource: { resource, accountId: ACCOUNT },
      contextVariables: context,
    },
    identityPolicies: identity.map((policy, index) => ({ name: `policy-${index}`, policy })),
    resourcePolicy: bucket,
    serviceControlPolicies: [],
    resourceControlPolicies: [],
  };
  const answer = await runSimulation(simulation, {});
  // The simulator ignores context keys that AWS doesn't supply for this action. No condition could rely on those.
  if (answer.resultType !== "single" || answer.result.ignoredContextKeys?.length) {
    throw new Error(`${action} on ${resource} cannot be judged: ${JSON.stringify(answer).slice(0, 2000)}`);
  }
  return answer.overallResult === "Allowed";
}

async function main() {
  const verdicts = [];
  for (const needs of requests) {
    verdicts.push((await Promise.all(needs.map(isAllowed))).every(Boolean));
  }
  console.log(JSON.stringify(verdicts));
}

main();
