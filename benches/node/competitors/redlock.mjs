import Redis from "ioredis";
import Redlock from "redlock";

const redlock = new Redlock([new Redis(process.env.REDIS_URL)]);

export function cycle(name) {
  return redlock.using([name], 30_000, async (signal) => signal.throwIfAborted());
}
