// Forwards the Rust core's warnings to `process.emitWarning`. They're collected in src/warnings.rs.

import { publishEvents } from "./events.js";
import { native } from "./native.js";

let isListening = false;

/** Emits a warning. Programs can tell warnings apart by `code`. */
export function warn(message: string, code: string): void {
  process.emitWarning(message, { type: "LeaselockWarning", code });
}

/** Emits any warnings collected since the last call, and returns whether there were any. */
export function emitWarnings(): boolean {
  const warnings = native.takeWarnings();
  for (const { message, code } of warnings) warn(message, code);
  return warnings.length > 0;
}

/** Starts also emitting warnings and events that arrive between calls, for example from a background store check. */
export function listenForWarnings(): void {
  if (isListening) return;
  isListening = true;
  native.listenForWarnings(() => {
    emitWarnings();
    publishEvents();
  });
  // Something may have arrived before there was a listener.
  publishEvents();
}
