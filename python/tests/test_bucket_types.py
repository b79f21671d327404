"""S3 Express directory buckets and Google's zonal buckets, which no emulator has. A proxy plays the cloud."""

import threading
import uuid
from datetime import timedelta
from email.utils import formatdate
from urllib.parse import urlsplit

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

import leaselock
from test_credentials import home, serve, through, tls  # noqa: F401 (fixtures)

# The prefix needs percent-encoding, which a signature must not apply twice.
EXPRESS = "s3://locks--use1-az4--x-s3/a%20b"
KEYS = {"access_key_id": "key", "secret_access_key": "secret", "session_token": "token", "region": "us-east-1"}
SESSION = (
    "<CreateSessionResult><Credentials><AccessKeyId>a</AccessKeyId><SecretAccessKey>b</SecretAccessKey>"
    "<SessionToken>c</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></CreateSessionResult>"
)


def refusal(status, code, message=""):
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"


def is_signed_for_express(request):
    """Whether botocore computes the same signature from `KEYS`."""
    fields = dict(field.strip().split("=") for field in request.headers["Authorization"].split(" ", 1)[1].split(","))
    headers = {name: request.headers[name] for name in fields["SignedHeaders"].split(";")}
    theirs = AWSRequest(request.method, request.url, headers)
    theirs.context["timestamp"] = request.headers["x-amz-date"]
    signer = S3SigV4Auth(Credentials("key", "secret"), "s3express", "us-east-1")
    signature = signer.signature(signer.string_to_sign(theirs, signer.canonical_request(theirs)), theirs)
    return signature == fields["Signature"] and headers.get("x-amz-security-token") == "token"


class DirectoryBucket:
    """Enforces conditions, and lists nothing."""

    def __init__(self):
        self.objects, self.mutex, self.conditional_deletes = {}, threading.Lock(), 0

    def __call__(self, request):
        address = urlsplit(request.url)
        if address.query:
            return 200, SESSION if address.query == "session" else "<ListBucketResult></ListBucketResult>"
        if "x-amz-s3session-token" not in request.headers and not is_signed_for_express(request):
            return refusal(403, "SignatureDoesNotMatch")
        with self.mutex:
            return self.apply(request, address.path)

    def apply(self, request, key):
        body, version = self.objects.get(key, (None, None))
        expected = request.headers["If-Match"]
        if version is None and (expected or request.method == "GET"):
            return refusal(404, "NoSuchKey")
        if expected not in (None, version) or (version and request.headers["If-None-Match"] == "*"):
            return refusal(412, "PreconditionFailed")

        if request.method == "DELETE":
            self.conditional_deletes += bool(expected)
            self.objects.pop(key, None)
            return 204, ""
        if request.method == "PUT":
            body, version = "", f'"{uuid.uuid4().hex}"'
            self.objects[key] = request.body, version
        return 200, body, ("ETag", version), ("Last-Modified", formatdate(usegmt=True))


def test_directory_bucket_can_be_pruned(serve):  # noqa: F811
    bucket = DirectoryBucket()
    store = through(serve(bucket), EXPRESS, check=False, **KEYS)
    store.prune(older_than=timedelta(days=1))
    assert bucket.conditional_deletes > 0


def test_denied_session_names_its_permission(serve):  # noqa: F811
    proxy = serve(lambda _: refusal(403, "AccessDenied"))
    with pytest.raises(leaselock.PermissionDenied, match="s3express:CreateSession"):
        through(proxy, EXPRESS, **KEYS).lock("x").locked()
    with pytest.raises(leaselock.PermissionDenied) as ordinary:
        through(proxy, "s3://locks", **KEYS).lock("x").locked()
    assert "s3express" not in str(ordinary.value)


def test_zonal_bucket_is_unfit(serve):  # noqa: F811
    def zonal(request):
        if request.method == "PUT":
            return refusal(400, "InvalidArgument", "This bucket requires appendable objects.")
        return refusal(404, "NoSuchKey")

    store = through(serve(zonal), "gs://locks", bearer_token="token")
    with pytest.raises(leaselock.UnfitStore, match="regional bucket"):
        store.lock("x").acquire()
