// Recognises the objects that stand for work in progress, such as a child process that is still running.
//
// We go by their properties and not by their classes, because loading those modules would slow a cold start down, and
// because packages such as readable-stream have classes of their own. A mistake in the other direction repeats finished
// work, so something that is merely open, such as a file, a connection or the unread body of a response, is a result.

import { isGeneratorObject } from "node:util/types";

type Members = Record<string, unknown>;

/** Says what `value` is and what to do about it, if it shows that a part of the work is yet to happen. */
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
  // A worker of node:cluster has its child in `process`.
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
  // An interface of node:readline has its stream in `input`.
  if (isBusyStream(members) || (typeof members.question === "function" && isBusyStream(Object(members.input)))) {
    return "a stream that has not ended: await pipeline() or finished() from node:stream/promises in the work";
  }
  return undefined;
}

/**
 * RxJS and its relatives mark their Observables with a method. Its name is `Symbol.observable` if a package has defined
 * that symbol before they were loaded. A `subscribe` alone would not do, because clients of Redis and of queues have one.
 */
function isObservable(value: object): boolean {
  // Data can have such a key too, and the proxy of a remote API has a function for any name that is read.
  const hasMethod = (name: PropertyKey) => name in value && typeof Reflect.get(value, name) === "function";
  const symbol: symbol | undefined = Reflect.get(Symbol, "observable");
  return hasMethod("@@observable") || (symbol !== undefined && hasMethod(symbol));
}

function isUnfinishedChild(child: Members): boolean {
  if (typeof child.kill !== "function" || child.signalCode !== null) return false;
  // Without a pid, the program could not be started.
  return child.exitCode === null || child.pid === undefined;
}

function isBusyStream(stream: Members): boolean {
  if (stream.destroyed !== false || typeof stream.listenerCount !== "function") return false;

  if (typeof stream._write === "function" && stream.writableFinished !== true) {
    // `pipe` and `pipeline` listen for the end of the stream into which they write.
    return stream.writableEnded === true || Number(stream.writableLength) > 0 || stream.listenerCount("finish") > 0;
  }
  if (typeof stream._read === "function" && stream.readableEnded === false) {
    // A stream of objects, as from `Readable.from` or `map`, runs the program's code only when it is read.
    return stream.readableFlowing !== null || stream.readableObjectMode === true;
  }
  return false;
}
