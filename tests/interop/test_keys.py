"""Checks that a user's object is stored under exactly the key given as its path.

To verify that independently, the tests write, read and list the objects with other clients. `./test object-keys` runs
them on MinIO and Azurite, with the Python and Node.js packages.
"""

import json
import os
import subprocess
import uuid
from urllib.parse import parse_qsl, urlsplit

import boto3
import obstore.store
import pyarrow.fs
import pytest
from azure.storage.blob import ContainerClient

import leaselock
from checks import PATIENCE, ROOT

KEYS = [
    "city=Rome/a",
    "city=Köln/a",
    "city=K%C3%B6ln/a",
    "city=New York/a",
    "city=New%20York/a",
    "city=New+York/a",
    "at=2027-01-03 08%3A00%3A00/a",
    "a%2Fb",
    "100%",
    "%zz",
    "東京/🗼",
    "cafe\u0301",
    "caf\u00e9",
    " padded /a ",
    *(f"a{sign}b/c{sign}" for sign in "!\"#$%&'()*+,:;<=>?@[]^`{|}~"),
]
WRITE_IN_NODE = """
import { open } from "leaselock";
const store = open(process.env.STORE, { prefix: process.env.PREFIX, check: false });
await store.lock("writers").run(async ({ fence }) => {
  for (const key of JSON.parse(process.env.KEYS)) {
    await store.objects().putNew(`new/${key}`, JSON.stringify([key]));
    await fence().putNew(`part/${key}`, JSON.stringify([key]));
    await fence().putFenced(`fenced/${key}`, JSON.stringify([key]));
    const claimed = await fence().claim(`old/${key}`);
    if (!claimed.data.equals(await store.objects().read(`old/${key}`))) throw new Error(key);
    await claimed.put(JSON.stringify([...JSON.parse(claimed.data), "claimed"]));
  }
});
"""


class Emulator:
    """A fresh prefix in an emulator's bucket."""

    def __init__(self, name):
        self.url = os.environ[f"LEASELOCK_TEST_{name}"]
        self.bucket = urlsplit(self.url).netloc
        self.options = dict(parse_qsl(urlsplit(self.url).query))
        self.prefix = f"keys-{uuid.uuid4().hex}"
        self.store = leaselock.open(self.url, prefix=self.prefix, check=False)

    def contents(self, folder):
        """Returns the parsed JSON of each object under `folder`, indexed by its key relative to that folder."""
        start = f"{self.prefix}/{folder}/"
        return {key.removeprefix(start): json.loads(self.get(key)) for key in self.list(start)}


class Boto3(Emulator):
    def __init__(self):
        super().__init__("MINIO")
        self.client = boto3.client(
            "s3",
            endpoint_url=self.options["aws_endpoint"],
            region_name=self.options["aws_region"],
            aws_access_key_id=self.options["aws_access_key_id"],
            aws_secret_access_key=self.options["aws_secret_access_key"],
        )

    def put(self, key, body):
        self.client.put_object(Bucket=self.bucket, Key=key, Body=body)

    def get(self, key):
        return self.client.get_object(Bucket=self.bucket, Key=key)["Body"].read()

    def list(self, prefix):
        return [found["Key"] for found in self.client.list_objects_v2(Bucket=self.bucket, Prefix=prefix)["Contents"]]


class AzureSdk(Emulator):
    def __init__(self):
        super().__init__("AZURITE")
        credential = {name: self.options[f"azure_storage_{name}"] for name in ("account_name", "account_key")}
        self.client = ContainerClient(self.options["azure_storage_endpoint"], self.bucket, credential)

    def put(self, key, body):
        self.client.upload_blob(key, body)

    def get(self, key):
        return self.client.download_blob(key).readall()

    def list(self, prefix):
        return list(self.client.list_blob_names(name_starts_with=prefix))


@pytest.fixture(params=[Boto3, AzureSdk])
def other(request):
    """Provides a third-party client that has written one object per key under `old/`."""
    other = request.param()
    for key in KEYS:
        other.put(f"{other.prefix}/old/{key}", content(key))
    return other


def content(*items):
    return json.dumps(items).encode()


def assert_all_written(other):
    for folder in "new", "part", "fenced":
        assert other.contents(folder) == {key: [key] for key in KEYS}
    assert other.contents("old") == {key: [key, "claimed"] for key in KEYS}


def test_python(other):
    objects = other.store.objects()
    with other.store.lock("writers") as guard:
        for key in KEYS:
            objects.put_new(f"new/{key}", content(key))
            objects.update(f"updated/{key}", lambda _, key=key: content(key))
            guard.fence().put_new(f"part/{key}", content(key))
            guard.fence().put_fenced(f"fenced/{key}", content(key))
            claimed = guard.fence().claim(f"old/{key}")
            assert claimed.path == f"old/{key}"
            assert claimed.data == objects.read(f"old/{key}") == content(key)
            claimed.put(content(key, "claimed"))

    assert_all_written(other)
    assert other.contents("updated") == {key: [key] for key in KEYS}


def test_node(other):
    variables = {**os.environ, "STORE": other.url, "PREFIX": other.prefix, "KEYS": json.dumps(KEYS)}
    command = ["node", "--input-type=module", "--eval", WRITE_IN_NODE]
    subprocess.run(command, cwd=ROOT / "node", env=variables, timeout=5 * PATIENCE, check=True)

    assert_all_written(other)


def test_pyarrow_and_obstore_find_the_keys():
    minio = Boto3()
    arrow = pyarrow.fs.S3FileSystem(
        endpoint_override=minio.options["aws_endpoint"],
        region=minio.options["aws_region"],
        access_key=minio.options["aws_access_key_id"],
        secret_key=minio.options["aws_secret_access_key"],
    )
    settings = {name: value for name, value in minio.options.items() if name != "aws_allow_http"}
    client = obstore.store.S3Store(minio.bucket, config=settings, client_options={"allow_http": True})

    for key in KEYS:
        minio.store.objects().put_new(key, content(key))

        assert arrow.open_input_file(f"{minio.bucket}/{minio.prefix}/{key}").read() == content(key)
        assert client.get(f"{minio.prefix}/{key}").bytes() == content(key)
