// Opens a store, using Node.js's environment variables and certificates.

import { checkBoolean, checkFunction, checkOptions, checkRecord, checkText, invalid } from "./arguments.js";
import { type AwsCredentials, useCredentials } from "./credentials.js";
import { callAddon } from "./errors.js";
import { type NativeStoreBuilder, native } from "./native.js";
import { Store } from "./store.js";

/** Options for `open`. */
export interface OpenOptions {
  /** Store options, with the same names as in the URL, such as `region`, `endpoint` and `allow_http`. */
  storageOptions?: Record<string, string | number | boolean | undefined> | undefined;
  /**
   * A credential provider for S3, such as the AWS SDK's `fromIni()` or `client.config.credentials`. Credentials are
   * cached until shortly before they expire.
   *
   * The provider can't run while the event loop is blocked, so leases are lost if the loop stays blocked after the
   * credentials expire. That can't happen without this option.
   */
  credentials?: (() => AwsCredentials | PromiseLike<AwsCredentials>) | undefined;
  /** Environment variables to use instead of `process.env`. */
  env?: Record<string, string | undefined> | undefined;
  /** A path to append to the URL. */
  prefix?: string | undefined;
  /**
   * For a `file://` URL, whether to create the directory if it's missing.
   *
   * Never enable this for a network share. If the share isn't mounted, each host would get its own separate locks.
   */
  create?: boolean | undefined;
  /**
   * Whether to check that the store is safe for locks. Defaults to true.
   *
   * The first locks on a new prefix wait for the store check. This wait doesn't count towards their timeout.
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
 * Opens the store at `url`. This sends no request.
 *
 * The URL can be `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`, `file:///directory` or
 * `memory:///`. Each call with `memory:///` creates a new, empty store. Open a store once, and use it for all your
 * locks.
 *
 * Credentials come from the same places that your cloud's own tools use, such as `~/.aws` and the instance profile.
 * `process.env` is read during this call, so set environment variables first.
 *
 * @throws {LeaselockError} With the code "InvalidUrl", "InvalidOptions" or "MissingCredentials". For a directory, the
 * code can also be "StoreNotFound" or "PermissionDenied".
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

/**
 * Copies `process.env` without validating it, because an unrelated variable must not cause an error. In Jest and Bun, a
 * variable can hold any value.
 */
function processEnvironment(): Record<string, string> {
  const variables = Object.entries(process.env).filter(([, value]) => value !== undefined);
  return Object.fromEntries(variables.map(([name, value]) => [name.toWellFormed(), String(value).toWellFormed()]));
}

/**
 * Makes the Rust core trust the same certificates as Node.js. Modules are loaded on demand, because `node:tls` is slow
 * to load.
 */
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
    // Node.js has already warned about this at startup, and also carries on without the file.
  }
  if (pem.includes("BEGIN CERTIFICATE")) builder.rootCertificates(pem);
}
