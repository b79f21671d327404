// The addon, with the types of what node/src exports. Its methods are explained there.
//
// What they throw is not for users: call them through `attempt` or `call`, unless they cannot fail.

import { load } from "./load.js";

/** An asynchronous operation, which `call` turns into a promise. */
export interface NativeCall<T> {
  listen(listener: () => void): void;
  listenWeakly(listener: () => void): void;
  poll(): [T] | null;
  cancel(): void;
  close(): void;
}

export interface NativeStoreBuilder {
  lacksRootCertificates(): boolean;
  rootCertificates(pem: string): void;
  credentials(id: string, provider: (request: NativeCredentialsRequest) => void): void;
  open(): NativeStore;
}

export interface NativeCredentialsRequest {
  resolve(json: string): void;
  reject(message: string): void;
}

export interface NativeStore {
  url(): string;
  shutdown(): NativeCall<void>;
}

export type NativeQuorum = object;

export interface NativeLock {
  acquire(timeoutMs: number | undefined): NativeCall<NativeGuard>;
}

export interface NativeGuard {
  tokens(): { name: string; token: number }[];
  previous(): string;
  isHeld(): boolean;
  check(): void;
  isAtRisk(): boolean;
  remainingMs(): number;
  ended(): NativeCall<void>;
  heartbeat(): void;
  confirm(): NativeCall<void>;
  renew(): NativeCall<void>;
  setPayload(json: string): NativeCall<void>;
  markFailed(reason: string): void;
  markInterrupted(reason: string): void;
  markFinished(): void;
  release(): NativeCall<void>;
  releaseUnused(): NativeCall<void>;
}

interface Addon {
  cleanUpWithThread(): void;
  escape(text: Uint8Array): string;
  StoreBuilder: new (url: string, options: string) => NativeStoreBuilder;
  Quorum: new (stores: NativeStore[]) => NativeQuorum;
  Lock: {
    plain(store: NativeStore, name: string, options: string): NativeLock;
    reader(store: NativeStore, name: string, options: string): NativeLock;
    writer(store: NativeStore, name: string, options: string): NativeLock;
    permits(store: NativeStore, name: string, limit: number, permits: number, options: string): NativeLock;
    all(store: NativeStore, names: string[], options: string): NativeLock;
    onQuorum(quorum: NativeQuorum, name: string, options: string): NativeLock;
  };
}

export const native = load() as Addon;
native.cleanUpWithThread();
