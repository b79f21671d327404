// Passes the library's warnings on to `process.emitWarning`. src/warnings.rs collects them.

import { native } from "./native.js";

let isListening = false;

/** Emits one warning. Programs tell the kinds apart by `code`. */
export function warn(message: string, code: string): void {
  process.emitWarning(message, { type: "LeaselockWarning", code });
}

/** For work whose result nobody gets, so that nothing else would show that the function was never called. */
export function warnOfReturnedFunction(key: string): void {
  const message = `${key}: the work counts as done, but it returned a function: are the parentheses of a call missing?`;
  warn(message, "LEASELOCK_RESULT");
}

/** Emits the warnings that have come since the last call, and returns whether there were any. */
export function emitWarnings(): boolean {
  const warnings = native.takeWarnings();
  for (const { message, code } of warnings) warn(message, code);
  return warnings.length > 0;
}

/** From now on, also emits the warnings that come between two calls, as from a check of the store in the background. */
export function listenForWarnings(): void {
  if (isListening) return;
  isListening = true;
  native.listenForWarnings(emitWarnings);
}
