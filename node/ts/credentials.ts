// Lets the Rust core fetch credentials from a user-supplied function.

import { checkText, invalid } from "./arguments.js";
import { LeaselockError } from "./errors.js";
import type { NativeCredentialsRequest, NativeStoreBuilder } from "./native.js";

/** AWS credentials, as returned by the AWS SDK's credential providers. */
export interface AwsCredentials {
  accessKeyId: string;
  secretAccessKey: string;
  sessionToken?: string | undefined;
  /** When the credentials expire. The provider is called again shortly before this time. */
  expiration?: Date | undefined;
}

/** Keeps provider ids unique across copies of this package, which all share one addon. */
const COPY = Math.random();
const ids = new WeakMap<object, string>();
let count = 0;

/** @internal */
export function useCredentials(builder: NativeStoreBuilder, provider: () => unknown): void {
  const id = ids.getOrInsertComputed(provider, () => `${COPY}/${count++}`);
  builder.credentials(id, (request) => void answer(request, provider));
}

/** Answers a credentials request by calling `provider`. Never rejects, because no caller could catch the error. */
async function answer(request: NativeCredentialsRequest, provider: () => unknown): Promise<void> {
  try {
    request.resolve(toJson(await provider()));
  } catch (error) {
    request.reject(messageOf(error) ?? "the `credentials` function failed");
  }
}

function messageOf(error: unknown): string | undefined {
  try {
    const { message } = Object(error);
    return typeof message === "string" ? message : undefined;
  } catch {
    return undefined;
  }
}

function toJson(credentials: unknown): string {
  const { accessKeyId, secretAccessKey, sessionToken, expiration } = Object(credentials);
  const expiresAt = expiration?.getTime?.();
  if (expiration != null && !Number.isFinite(expiresAt)) {
    invalid("the expiration of the credentials", "a valid Date", expiration);
  }

  return JSON.stringify({
    accessKeyId: checkSecret(accessKeyId, "the accessKeyId of the credentials"),
    secretAccessKey: checkSecret(secretAccessKey, "the secretAccessKey of the credentials"),
    sessionToken: sessionToken ? checkSecret(sessionToken, "the sessionToken of the credentials") : undefined,
    expiresAt: expiresAt === undefined ? undefined : Math.max(expiresAt, 0),
  });
}

/** Like `checkText`, but keeps numbers out of the error message: YAML parses an all-digit password as a number. */
function checkSecret(value: unknown, what: string): string {
  if (typeof value === "number") throw new LeaselockError(`${what} must be a string, not a number`, "InvalidOptions");
  return checkText(value, what);
}
