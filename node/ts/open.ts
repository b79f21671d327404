// Opens a store with the environment and the certificates that Node.js has.

import { checkBoolean, checkFunction, checkOptions, checkRecord, checkText, invalid } from "./arguments.js";
import { type AwsCredentials, useCredentials } from "./credentials.js";
import { callAddon } from "./errors.js";
import { type NativeStoreBuilder, native } from "./native.js";
import { Store } from "./store.js";

/** The options of `open`. */
export interface OpenOptions {
  /** Store options, with the same names as in the URL, such as `region`, `endpoint` and `allow_http`. */
  storageOptions?: Record<string, string | number | boolean | undefined> | undefined;
  /**
   * A credential provider for S3, such as the AWS SDK's `fromIni()` or `client.config.credentials`. Credentials are
   * cached until shortly before they expire. The function cannot run while the event loop is blocked, so the leases are
   * lost if it stays blocked past their expiry. Without this option, that cannot happen.
   */
  credentials?: (() => AwsCredentials | PromiseLike<AwsCredentials>) | undefined;
  /** The environment variables to use in place of `process.env`. */
  env?: Record<string, string | undefined> | undefined;
  /** A path that is added to the URL. */
  prefix?: string | undefined;
  /**
   * For a `file://` URL, create the directory if it is missing. Never do that for a network share: if it is not mounted,
   * each host would get its own locks.
   */
  create?: boolean | undefined;
  /**
   * Whether to test that the store is safe for locks. Default: true. The first locks on a new prefix wait for the test,
   * which does not count towards their timeout.
   */
  check?: boolean | undefined;
}

const OPEN_OPTIONS = {
  storageOptions: checkSettings,
  credentials: checkFunction,
  env: checkSettings,
  prefix: checkText,
  create: checkBoolean,
  check: checkBoolean,
};

/**
 * Opens the store at `url`: `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`, `file:///directory`,
 * or `memory:///`, which gives a new, empty store each time. This sends no request.
 *
 * It looks for credentials where your cloud's own tools do, such as `~/.aws` and the instance profile. It reads
 * `process.env` now, so set environment variables first. Open a store once, and use it for all locks.
 *
 * @throws {LeaselockError} With the code "InvalidUrl", "InvalidOptions" or "MissingCredentials". For a directory, also
 *   "StoreNotFound" or "PermissionDenied".
 */
export function open(url: string, options?: OpenOptions): Store {
  checkText(url, "the URL of the store", "InvalidUrl");
  const { credentials, create, prefix, check, ...given } = checkOptions(options, OPEN_OPTIONS, "open()");
  const storageOptions = create ? { ...given.storageOptions, create: "true" } : (given.storageOptions ?? {});
  const env = given.env ?? processEnvironment();

  return callAddon(() => {
    const builder = new native.StoreBuilder(url, JSON.stringify({ storageOptions, env, prefix, check }));
    addCertificates(builder, env.NODE_EXTRA_CA_CERTS);
    if (credentials) useCredentials(builder, credentials);
    return new Store(builder.open());
  });
}

function checkSettings(value: unknown, what: string): Record<string, string> {
  const settings: [string, string][] = [];
  for (const [name, setting] of Object.entries(checkRecord(value, what))) {
    if (setting === undefined) continue;
    const where = `${checkText(name, `a name in ${what}`)} in ${what}`;
    const isSetting = typeof setting === "string" || typeof setting === "boolean" || Number.isFinite(setting);
    if (!isSetting) invalid(where, "a string, a number or a boolean", setting);
    settings.push([name, checkText(String(setting), where)]);
  }
  return Object.fromEntries(settings);
}

/** A variable that has nothing to do with us must not be an error. In Jest and Bun, it can have any value. */
function processEnvironment(): Record<string, string> {
  const variables = Object.entries(process.env).filter(([, value]) => value !== undefined);
  return Object.fromEntries(variables.map(([name, value]) => [name.toWellFormed(), String(value).toWellFormed()]));
}

/** Makes the library trust what Node.js trusts. The modules are loaded only if needed, because `node:tls` is slow. */
function addCertificates(builder: NativeStoreBuilder, extraFile: string | undefined): void {
  if (builder.lacksRootCertificates()) {
    const { rootCertificates } = require("node:tls") as typeof import("node:tls");
    builder.rootCertificates(rootCertificates.join("\n"));
  }

  if (!extraFile) return;
  const { readFileSync } = require("node:fs") as typeof import("node:fs");
  let pem = "";
  try {
    pem = readFileSync(extraFile, "utf8");
  } catch {
    // Node.js has warned of this at its start, and goes on without the file.
  }
  if (pem.includes("BEGIN CERTIFICATE")) builder.rootCertificates(pem);
}
