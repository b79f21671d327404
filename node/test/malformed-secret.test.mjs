import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { open } from "leaselock";
import { withCode } from "./support.mjs";

test("a Google key without line breaks is named, and not quoted", () => {
  const marker = Buffer.from("hushmarker");
  const pem = `-----BEGIN PRIVATE KEY-----\\n${marker}\\n-----END PRIVATE KEY-----\\n`;
  const key = JSON.stringify({ type: "service_account", private_key: pem, private_key_id: "1", client_email: "a@b" });
  const inBase64 = [0, 1, 2].map((start) => marker.subarray(start, start + 6).toString("base64"));
  const forms = [marker.toString(), marker.join(", "), marker.toString("hex"), ...inBase64];

  assert.throws(
    () => open("gs://b?google_base_url=https://127.0.0.1:9", { storageOptions: { google_service_account_key: key } }),
    (error) => {
      const shown = inspect(error, { depth: null, maxStringLength: null });
      for (const form of forms) assert.ok(!shown.includes(form), shown);
      return withCode("InvalidUrl", /google_service_account_key/)(error);
    },
  );
});
