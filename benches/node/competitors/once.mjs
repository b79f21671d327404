import { open } from "leaselock";

const store = open("s3://locks/bench");

export function cycle(name) {
  return store.once(name).run(({ signal }) => {
    signal.throwIfAborted();
    return { paid: true };
  });
}
