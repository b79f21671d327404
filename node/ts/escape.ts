import { checkName } from "./arguments.js";
import { callAddon } from "./errors.js";
import { native } from "./native.js";

/**
 * Escapes any string, such as an email address or file path, for use as one part of a name or key.
 *
 * Different strings give different results. The results match those from Rust, Python and `leaselock escape`.
 *
 * @throws {LeaselockError} With the code "InvalidName" if `text` is empty.
 */
// biome-ignore lint/suspicious/noShadowRestrictedNames: the global is deprecated, and all our languages use this name.
export function escape(text: string | Uint8Array): string {
  const bytes = ArrayBuffer.isView(text)
    ? new Uint8Array(text.buffer, text.byteOffset, text.byteLength)
    : Buffer.from(checkName(text, "the text of escape()"));
  return callAddon(() => native.escape(bytes));
}
