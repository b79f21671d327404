// A minimal Lambda runtime client: node lambda_client.mjs MODULE
//
// Installing AWS's own client compiles curl, so only node/test/hazards/lambda.test.mjs uses that.

import { once } from "node:events";
import { request } from "node:http";
import { json } from "node:stream/consumers";

const { handler } = await import(process.argv[2]);

/**
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 */
async function send(method, path, body) {
  const url = `http://${process.env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/invocation/${path}`;
  const [response] = await once(request(url, { method, agent: false }).end(JSON.stringify(body)), "response");
  return { headers: response.headers, body: await json(response) };
}

while (true) {
  const { headers, body: event } = await send("GET", "next");
  const id = headers["lambda-runtime-aws-request-id"];
  const context = { getRemainingTimeInMillis: () => Number(headers["lambda-runtime-deadline-ms"]) - Date.now() };
  await handler(event, context).then(
    (result) => send("POST", `${id}/response`, result ?? null),
    (error) => send("POST", `${id}/error`, { errorType: error.code ?? error.name, errorMessage: error.message }),
  );
}
