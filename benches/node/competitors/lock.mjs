import { open } from "leaselock";

const store = open("s3://locks/bench");

export function cycle(name) {
  return store.lock(name).run(({ signal }) => signal.throwIfAborted());
}
