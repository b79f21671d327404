// Judges requests with an evaluator of Amazon's policy language that is not ours. permissions.py runs this.
//
// The standard input has `identity` and `bucket`, two policies, and `requests`, each a list of the
// permissions that it needs. The output has true or false for each request.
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
  // An ignored key is one that Amazon does not supply for this action, so no condition could rely on it.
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
