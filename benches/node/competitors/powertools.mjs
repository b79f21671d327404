import { IdempotencyConfig, makeIdempotent } from "@aws-lambda-powertools/idempotency";
import { DynamoDBPersistenceLayer } from "@aws-lambda-powertools/idempotency/dynamodb";

// The first argument of a call is its idempotency key.
export const cycle = makeIdempotent(async () => ({ paid: true }), {
  persistenceStore: new DynamoDBPersistenceLayer({ tableName: "payments" }),
  // Without the time that a function has left, Powertools would warn at each call.
  config: new IdempotencyConfig({ lambdaContext: { getRemainingTimeInMillis: () => 30_000 } }),
});
