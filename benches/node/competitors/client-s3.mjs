// The simplest possible lock on a bucket. There is no lease, so a holder that crashes keeps the lock forever.
import { DeleteObjectCommand, PutObjectCommand, S3Client } from "@aws-sdk/client-s3";

const client = new S3Client({ forcePathStyle: true });

export async function cycle(name) {
  const object = { Bucket: "locks", Key: `bench/${name}` };
  await client.send(new PutObjectCommand({ ...object, Body: "held", IfNoneMatch: "*" }));
  await client.send(new DeleteObjectCommand(object));
}
