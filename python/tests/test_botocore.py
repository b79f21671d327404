"""Given the same files and variables, leaselock either uses the same servers and identity as botocore, or refuses.

botocore is the library that resolves these settings for boto3 and the `aws` CLI. For each setup that `aws_setups.py`
generates, botocore and leaselock both read one object, while `Amazon` simulates every server. A failure prints its
setup. Set SETUP_SEED=N to run only that one.
"""

import configparser
import functools
import hashlib
import hmac
import json
import os
import re
import uuid
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from urllib.parse import parse_qsl, urlsplit

import botocore.awsrequest
import botocore.configloader
import botocore.credentials
import botocore.loaders
import botocore.session
import botocore.tokens
import pytest

import leaselock
from aws_setups import Setup, secret_of
from conftest import url_on
from test_credentials import ABSENT, error, export, home, in_seconds, serve, through, tls  # noqa: F401 (fixtures)

# ruff: noqa: F811 (a test names its fixtures)

SEEDS = range(5000)

#: Setups that botocore accepts and we refuse. Maps a substring of our error to the case's wording in the docs.
REFUSALS = {
    "allow_http=true": "`AWS_ALLOW_HTTP=true`",
    "name different profiles": "name different profiles",
    "but no access key ID": "without `AWS_ACCESS_KEY_ID`",
    "use_accelerate_endpoint cannot be used": "Transfer Acceleration outside",
    "it has a line break": "an indented line",
    "it has whitespace": "an indented line",
    "has whitespace or an unusual character": "an indented line",
    "has an indented line below": "an indented line",
    "STS is not a URL": "an indented line",
}

#: Substrings of botocore's errors for setups that we accept, because they can mean only one thing.
TOLERATED = [
    # A role on a non-AWS server, without a region. We sign for us-east-1, as both clients do for S3.
    "You must specify a region",
    # We treat an empty region or agent address as unset, and `s3 =` as an empty table.
    "EmptyRegion",
    "Invalid endpoint: https://s",
    "region was not a valid DNS name",
    "Unsupported host 'None'",
    "'str' object has no attribute 'get'",
    # With a custom endpoint, settings that choose between AWS hosts are irrelevant.
    "A custom endpoint cannot be combined with S3 Accelerate",
    "Unable to construct a modeled endpoint",
    # An invalid setting that this login doesn't use.
    "is inconsistent between profile",
    "STS regional endpoints option",
    "configured to use the SSO token provider",
    # We leave it to the server to validate a role's settings.
    "Invalid length for parameter",
    # With keys and an endpoint in the environment, the profile has nothing left to decide.
    "could not be found",
]

#: The choices that can put an `endpoint_url` under a profile's `s3 =`, on purpose or by accident.
PLUGIN_ENDPOINTS = {"endpoint of the plugin", "uneven indentation", "indented title"}

#: Matches the keys after whose value we ignore a comment.
ONE_WORD = r"aws_\w+|sso_\w+|role_\w+|region|endpoint_url|services|source_profile|credential_source|external_id|web_\w+|sts_\w+"

#: Coverage: each of these choices must occur in a setup where both clients read the object.
FEATURES = """
    indented keys, uneven indentation, continued line, comment or empty line, text after a title, capitals in a key, colon,
    CRLF, CR, needless quotes, [profile default], profile with two titles, title that means nothing, [DEFAULT], empty value,
    empty variable, file in another place, file turned off, named profile, profile as an option, server in the file of keys,
    two logins, table for S3, services, endpoint_url, ignore_configured_endpoint_urls, use_fips_endpoint,
    use_dualstack_endpoint, AWS_REGION, AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL_STS, credential_source, sso-session,
    profile as its own source, aws_security_token, keys of boto 2, FIPS as a region, byte order mark, text after a value,
    repeated section, repeated key
"""
#: Coverage: each of these patterns must match the JSON of `Amazon.accepted` in such a setup.
TRAFFIC = [
    *("AssumeRole.*AssumeRole", "AssumeRoleWithWebIdentity", "ExternalId", "DurationSeconds", "me@work", "arn:minio"),
    *('"key": "key', '"key": "process', '"key": "container', '"key": "host', '"key": "signed_on', '"token": "token'),
    *("//sts.amazonaws.com", "//sts.eu-", "//sts-fips", "api.aws", r"POST https://server\d+.test"),
    *("s3-fips", "s3.dualstack", "s3-accelerate", "amazonaws.com.cn", r"GET https://server\d+.test"),
]
#: Coverage: each of these choices must occur in a setup that both clients refused.
MALFORMED = [
    "stray line",
    "indented title",
    "half of a key pair",
]


def temporary_keys(key):
    return {
        "AccessKeyId": key,
        "SecretAccessKey": secret_of(key),
        "SessionToken": f"of-{key}",
        "Expiration": in_seconds(3600),
    }


def agent(request):
    """Simulates the container credentials agent and the EC2 metadata service."""
    if request.url.endswith(("/api/token", "/security-credentials/")):
        return 200, "text"
    keys = temporary_keys("container" if request.url == "/container" else "host")
    return 200, json.dumps({"Code": "Success", "Token": keys.pop("SessionToken"), **keys})


def signer_of(request):
    """Returns the key, scope and token that signed the request, or None if the signature is wrong."""
    authorization = request.headers.get("Authorization", "")
    parts = re.fullmatch(r"\S+ Credential=(\w+)/(\S+), SignedHeaders=(\S+), Signature=(\w+)", authorization)
    if not parts or " " in (request.headers.get("X-Amz-Security-Token") or ""):
        return None
    key, scope, names, signature = parts.groups()

    url = urlsplit(request.url)
    headers = "".join(
        f"{name}:{url.netloc if name == 'host' else request.headers[name]}\n" for name in names.split(";")
    )
    lines = [
        request.method,
        url.path or "/",
        url.query,
        headers,
        names,
        hashlib.sha256(request.body.encode()).hexdigest(),
    ]
    digest = hashlib.sha256("\n".join(lines).encode()).hexdigest()
    expected = f"AWS4{secret_of(key)}".encode()
    for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{request.headers['X-Amz-Date']}\n{scope}\n{digest}"]:
        expected = hmac.digest(expected, text.encode(), "sha256")
    if expected.hex() != signature:
        return None
    return {"key": key, "scope": scope.split("/")[1:3], "token": request.headers.get("X-Amz-Security-Token") or None}


class Amazon:
    """Simulates S3, STS and SSO at any address. Rejects whatever the real services would."""

    def __init__(self):
        #: The relevant parts of each accepted request.
        self.accepted = []

    def answer(self, request):
        url = urlsplit(request.url)
        if url.path.endswith("/federation/credentials"):
            return self.sign_on(request, dict(parse_qsl(url.query)))
        if url.path.endswith("/x.lock"):
            return self.read(request)
        return self.assume(request, dict(parse_qsl(request.body or url.query, keep_blank_values=True)))

    def read(self, request):
        signer = signer_of(request)
        if not signer:
            return error(403, "AccessDenied")
        if "%20" in request.url:
            return error(404, "NoSuchBucket")
        if not signer["scope"][0]:
            return error(400, "EmptyRegion")
        # Normalise the URL: the bucket may be in the host or the path, and the global hosts belong to us-east-1.
        server = re.sub(r"//lake\.(.*)/x\.lock", r"//\1/lake/x.lock", request.url)
        server = server.replace("//s3.amazonaws.com", "//s3.us-east-1.amazonaws.com")
        server = server.replace("accelerate.dualstack.us-east-1.", "accelerate.dualstack.")
        self.accepted.append({"request": f"{request.method} {server}", **signer})
        return ABSENT

    def assume(self, request, form):
        is_web_identity = "WebIdentityToken" in form
        signer = {} if is_web_identity else signer_of(request)
        if signer is None or not all(re.fullmatch(r"\S+", value.removesuffix("\n")) for value in form.values()):
            return error(403, "AccessDenied")
        if is_web_identity:
            form["WebIdentityToken"] = form["WebIdentityToken"].strip()
        form["RoleSessionName"] = re.sub(r"botocore-session-\d+", "leaselock", form["RoleSessionName"])
        # For FIPS or dual stack without a region, botocore names a host after its pseudo-region, and signs for us-east-1.
        server = request.url.partition("?")[0].rstrip("/").replace(".aws-global.", ".us-east-1.")
        self.accepted.append({"request": f"{request.method} {server}", **form, **signer})

        keys = temporary_keys("temporary_key_of_" + form["RoleArn"].rpartition("/")[2])
        inner = "".join(f"<{field}>{value}</{field}>" for field, value in keys.items())
        action = form["Action"]
        return (
            200,
            f"<{action}Response><{action}Result><Credentials>{inner}</Credentials></{action}Result></{action}Response>",
        )

    def sign_on(self, request, query):
        if not all(re.fullmatch(r"\w+", query.get(name, "")) for name in ["account_id", "role_name"]):
            return 403, "{}"
        # Don't record the host. We always use the standard AWS portal, while botocore applies endpoints and FIPS to it.
        self.accepted.append({**query, "login": request.headers["x-amz-sso_bearer_token"]})
        keys = {name[0].lower() + name[1:]: value for name, value in temporary_keys("signed_on").items()}
        return 200, json.dumps({"roleCredentials": {**keys, "expiration": 32 * 10**12}})

    def outcome(self, read):
        """Calls `read`, and returns the requests that it made to reach the object, or the exception that it raised."""
        self.accepted = []
        try:
            read()
        except Exception as exception:
            return exception
        return self.accepted


#: Shared between sessions, because loading the service descriptions takes most of a session's time.
LOADER = botocore.loaders.create_loader()


def read_with_botocore(setup, amazon):
    def send(request, **_):
        headers = botocore.awsrequest.HTTPHeaders()
        for name, value in request.headers.items():
            headers[name] = value.decode() if isinstance(value, bytes) else value
        status, text = amazon.answer(
            SimpleNamespace(method=request.method, url=request.url, headers=headers, body=request.body or "")
        )
        return botocore.awsrequest.AWSResponse(request.url, status, {}, SimpleNamespace(stream=lambda: [text.encode()]))

    session = botocore.session.Session(profile=setup.option)
    session.register_component("data_loader", LOADER)
    session.register("before-send", send)
    # botocore ignores this variable, but leaselock reads it, like the `aws` CLI and the other AWS SDKs.
    if setup.variables.get("AWS_REGION"):
        session.set_config_variable("region", setup.variables["AWS_REGION"])

    # botocore resolved the home directory at import time, so patch its cache path.
    cache = str(setup.home / ".aws/sso/cache")
    with (
        mock.patch.object(botocore.credentials.SSOProvider, "_SSO_TOKEN_CACHE_DIR", cache),
        mock.patch.object(botocore.tokens.SSOTokenProvider, "_SSO_TOKEN_CACHE_DIR", cache),
    ):
        client = session.create_client("s3")
        try:
            client.get_object(Bucket="lake", Key="x.lock")
        except client.exceptions.NoSuchKey:
            pass


def tidy(setup):
    """Rewrites the files without the mistakes that stop botocore, but that we accept."""
    for path in filter(Path.is_file, setup.home.rglob("*")):
        text = path.read_text("utf-8-sig")
        text = re.sub(rf"(?im)^(\s*(?:{ONE_WORD})\s*[=:].*?) +# comment$", r"\1", text)
        path.write_text(text, "utf-8")


def lenient_parser():
    """Makes botocore merge repeated sections, and use the last value of a repeated key."""
    parser = functools.partial(configparser.RawConfigParser, strict=False)
    return mock.patch.object(botocore.configloader.configparser, "RawConfigParser", parser)


def test_servers_and_identity_are_those_of_botocore(serve, home, export, caplog):
    caplog.set_level("ERROR", logger="botocore")
    amazon = Amazon()
    proxy, agent_url = serve(amazon.answer), serve(agent).url
    export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT="")
    only_seed = os.environ.get("SETUP_SEED")
    seen, differences = Counter(), []

    for seed in [int(only_seed)] if only_seed else SEEDS:
        setup = Setup(seed, home / str(seed), agent_url)
        with mock.patch.dict(os.environ, setup.variables):
            theirs = amazon.outcome(lambda: read_with_botocore(setup, amazon))
            ours = amazon.outcome(lambda: through(proxy, profile=setup.option).lock("x").inspect())
            # If botocore fails where we don't, we must match what it does without the mistakes that we accept.
            if isinstance(ours, list) and isinstance(theirs, Exception):
                tidy(setup)
                with lenient_parser():
                    theirs = amazon.outcome(lambda: read_with_botocore(setup, amazon))

        is_refused = isinstance(ours, (leaselock.InvalidUrl, leaselock.MissingCredentials))
        if ours == theirs:
            seen.update(["same", *setup.features, *(sent for sent in TRAFFIC if re.search(sent, json.dumps(ours)))])
        elif isinstance(ours, leaselock.UnfitStore) and setup.features & PLUGIN_ENDPOINTS:
            seen["two endpoints"] += 1
        elif isinstance(theirs, Exception) and (is_refused or isinstance(ours, leaselock.PermissionDenied)):
            seen.update(f"refused {feature}" for feature in setup.features)
        elif isinstance(theirs, list) and is_refused and any(part in str(ours) for part in REFUSALS):
            seen["only we refuse"] += 1
        elif (
            isinstance(ours, list) and isinstance(theirs, Exception) and any(part in str(theirs) for part in TOLERATED)
        ):
            seen["only botocore refuses"] += 1
        else:
            differences.append((f"seed {seed}\nbotocore: {theirs!r}\nleaselock: {ours!r}", setup))

    if differences:
        all_seeds = "\n\n".join(difference for difference, _ in differences[:20])
        pytest.fail(f"{len(differences)} setups differ. The first:\n{differences[0][1]}\n\n{all_seeds}", pytrace=False)
    if not only_seed:
        wanted = [*re.split(r",\s+", FEATURES.strip()), *TRAFFIC, *(f"refused {feature}" for feature in MALFORMED)]
        assert [case for case in wanted if not seen[case]] == []
        # The generator introduces mistakes on purpose, far more often than people make them.
        assert seen["two endpoints"]
        assert seen["same"] > 0.5 * len(SEEDS)
        assert 0 < seen["only we refuse"] < 0.08 * len(SEEDS)
        assert 0 < seen["only botocore refuses"] < 0.08 * len(SEEDS)


def test_documents_list_what_only_we_refuse():
    # The tests run either in the repository, or in a copy that has `docs` next to them.
    folders = [folder / "docs" for folder in Path(__file__).parents]
    page = next(folder for folder in folders if folder.is_dir()) / "reference/credentials.md"
    section = " ".join(page.read_text().partition("### Differences from boto3")[2].partition("\n#")[0].split())
    assert [words for words in REFUSALS.values() if words not in section] == []


@pytest.mark.parametrize("indentation", ["", "  "])
def test_role_is_assumed_on_minio(indentation, home):
    url, _, query = url_on("minio", home).partition("?")
    options = dict(parse_qsl(query))
    role = ["role_arn = arn:minio:iam:::role/" + uuid.uuid4().hex, "source_profile = own"]
    config = ["[default]", "output = json", f"endpoint_url = {options['aws_endpoint']}", *role]
    keys = ["[own]", *(f"{name} = {options[name]}" for name in ["aws_access_key_id", "aws_secret_access_key"])]
    (home / ".aws/config").write_text(f"\n{indentation}".join(config))
    (home / ".aws/credentials").write_text(f"\n{indentation}".join(keys))

    # If the endpoint were ignored, requests would hit this closed port instead of reaching AWS.
    with mock.patch.dict(os.environ, HTTPS_PROXY="http://127.0.0.1:1"):
        with leaselock.open(url, allow_http=True, check=False).lock("x", timeout=0):
            assert leaselock.open(f"{url}?{query}").lock("x").inspect()["state"] == "held"
