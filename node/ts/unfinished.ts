// Detects objects that represent work in progress, such as a running child process.
//
// We check properties rather than classes, because loading the classes' modules would slow down cold starts, and
// packages such as readable-stream define their own classes.
//
// A false positive causes finished work to be repeated. So anything that's merely open, such as a file, a connection or
// an unread response body, counts as an ordinary result.

import { Readable } from "node:stream";
import { isGeneratorObject, isProxy } from "node:util/types";

type Members = Record<string, unknown>;

/** If `value` shows that part of the work hasn't happened yet, returns a description of it and how to fix that. */
export function describeUnfinished(value: object): string | undefined {
  const members = value as Members;
  if (isGeneratorObject(value)) {
    return "a generator, whose code has not run yet: consume it in the work";
  }
  if (Object.prototype.toString.call(value) === "[object Iterator Helper]") {
    return "an iterator, whose callbacks have not run yet: call its toArray() in the work";
  }
  if (isObservable(value)) {
    return "an Observable, whose code runs only for a subscriber: await it in the work, as with RxJS's lastValueFrom()";
  }
  // A node:cluster worker keeps its child process in `process`.
  const child = typeof members.isDead === "function" ? Object(members.process) : members;
  if (isUnfinishedChild(child)) {
    return "a child process that has not run to completion: await its exit in the work, or take no lock and start it through `leaselock run`";
  }
  if (typeof members.terminate === "function" && typeof members.threadId === "number" && members.threadId !== -1) {
    return 'a worker thread that is still running: await its "exit" event in the work';
  }
  if (typeof members.hasRef === "function" && members._destroyed === false) {
    return "a timer that is still set: use node:timers/promises, and await it in the work";
  }
  if (typeof members.reusedSocket === "boolean" && members.res === null && members.destroyed === false) {
    return "an HTTP request that has no response yet: await that in the work";
  }
  // A node:readline interface keeps its stream in `input`.
  if (isBusyStream(members) || (typeof members.question === "function" && isBusyStream(Object(members.input)))) {
    return "a stream that has not ended: await pipeline() or finished() from node:stream/promises in the work";
  }
  return undefined;
}

/** Returns true for a function that is nothing else. Classes and callable objects, such as models, are results. */
export function isPlainFunction(value: unknown): boolean {
  if (typeof value !== "function" || isProxy(value) || Object.keys(value).length > 0) return false;
  const isClass = /^class\b/.test(Function.prototype.toString.call(value));
  return !isClass && /^(Async)?(Generator)?Function$/.test(value.constructor.name);
}

/** Returns true for a web stream that no one has read from or cancelled. */
export function isUnreadWebStream(value: unknown): boolean {
  if (typeof value !== "object" || Object.prototype.toString.call(value) !== "[object ReadableStream]") return false;
  // This accepts web streams too, although its types don't say so.
  return !Readable.isDisturbed(value as Readable);
}

/**
 * Detects an Observable by the marker method that RxJS and similar libraries give it.
 *
 * The method's key is `Symbol.observable` if some package defined that symbol before the library was loaded. Checking
 * for `subscribe` isn't enough, because Redis and queue clients have that method too.
 */
function isObservable(value: object): boolean {
  // Check both: plain data can have such a key, and a remote API's proxy returns a function for any name.
  const hasMethod = (name: PropertyKey) => name in value && typeof Reflect.get(value, name) === "function";
  const symbol: symbol | undefined = Reflect.get(Symbol, "observable");
  return hasMethod("@@observable") || (symbol !== undefined && hasMethod(symbol));
}

function isUnfinishedChild(child: Members): boolean {
  if (typeof child.kill !== "function" || child.signalCode !== null) return false;
  // No pid means that the program couldn't be started.
  return child.exitCode === null || child.pid === undefined;
}

function isBusyStream(stream: Members): boolean {
  if (stream.destroyed !== false || typeof stream.listenerCount !== "function") return false;

  if (typeof stream._write === "function" && stream.writableFinished !== true) {
    // `pipe` and `pipeline` listen for "finish" on their destination stream.
    return stream.writableEnded === true || Number(stream.writableLength) > 0 || stream.listenerCount("finish") > 0;
  }
  if (typeof stream._read === "function" && stream.readableEnded === false) {
    // An object-mode stream, such as one from `Readable.from` or `map`, only runs the user's code when it's read.
    return stream.readableFlowing !== null || stream.readableObjectMode === true;
  }
  return false;
}
