import { checkName } from "./arguments.js";
import { callAddon } from "./errors.js";
import { native } from "./native.js";

/**
 * Turns any string, such as an email address or a file path, into one part of a name or a key. Different strings give
 * different parts, and the same ones as in Rust, Python and `leaselock escape`.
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
