import { IdempotencyConfig, makeIdempotent } from "@aws-lambda-powertools/idempotency";
import { DynamoDBPersistenceLayer } from "@aws-lambda-powertools/idempotency/dynamodb";

// The first argument is the call's idempotency key.
export const cycle = makeIdempotent(async () => ({ paid: true }), {
  persistenceStore: new DynamoDBPersistenceLayer({ tableName: "payments" }),
  // Powertools would warn on every call if it couldn't get the Lambda function's remaining time.
  config: new IdempotencyConfig({ lambdaContext: { getRemainingTimeInMillis: () => 30_000 } }),
});
