# Uploads a data file with your usual client, and adds it to a fenced manifest. This continues the first Python example
# in docs/tools/fences.md, which imports `json` and `leaselock`, and opens `store`. `orders` is a polars frame.
#
# Make sure that the client points at the same server as the fence.
#
# If the rows don't depend on the manifest, you can upload before you take the lock, so that writers upload
# concurrently. Run only about ten transfers at a time. Hundreds can saturate your network link and delay renewals until
# you lose the lock.
#
# ruff: noqa: F821

import uuid

lake = leaselock.open("s3://lake")

with store.lock("tables/orders") as guard:
    manifest = guard.fence(lake.objects()).claim("orders/manifest.json")
    state = json.loads(manifest.data or '{"files": []}')

    part = f"orders/{uuid.uuid4()}.parquet"
    orders.write_parquet(f"s3://lake/{part}")
    state["files"].append(part)
    manifest.put(json.dumps(state).encode())
