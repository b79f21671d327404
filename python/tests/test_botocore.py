"""From the same files and variables, we ask the same servers as the same identity as botocore, or we refuse.

botocore is the part of boto3 and of the command `aws` that finds all this. Both sides read one object under setups that
`aws_setups.py` generates, and `Amazon` plays every server. A failure shows its setup, and SETUP_SEED=N runs that one alone.
"""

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

#: Where botocore goes on and we refuse: a part of our error, and the words by which the documents list the case.
REFUSALS = {
    "allow_http=true": "`AWS_ALLOW_HTTP=true`",
    "name different profiles": "name different profiles",
    "Missing AccessKeyId": "without `AWS_ACCESS_KEY_ID`",
    "expands no $NAME": "`$HOME`",
    "whose format leaselock does not read": "`~/.boto`",
    "fips in its name": "`fips-us-east-1`",
    "a role needs a region with FIPS or dual stack": "with FIPS or IPv6, but without a region",
    "use_accelerate_endpoint cannot be used": "Transfer Acceleration outside",
    "it has a line break": "a comment or an indented line",
    "it has whitespace": "a comment or an indented line",
    "has whitespace or an unusual character": "a comment or an indented line",
    "has an indented line below": "a comment or an indented line",
    "STS is not a URL": "a comment or an indented line",
}

#: Parts of botocore's errors where we go on, because the setup can mean only one thing.
TOLERATED = [
    # A role at another server than Amazon's, without a region. We sign for us-east-1, as both do for S3.
    "You must specify a region",
    # We take an empty region or address of an agent for none, and `s3 =` for an empty table.
    "EmptyRegion",
    "Invalid endpoint: https://s",
    "region was not a valid DNS name",
    "Unsupported host 'None'",
    "'str' object has no attribute 'get'",
    # An endpoint leaves no choice among Amazon's hosts.
    "A custom endpoint cannot be combined with S3 Accelerate",
    "Unable to construct a modeled endpoint",
    # A wrong setting that plays no part in this login.
    "is inconsistent between profile",
    "STS regional endpoints option",
    "configured to use the SSO token provider",
    # Keys and an endpoint in variables leave nothing for the profile to choose.
    "could not be found",
]

#: Each of these choices must occur in some setups in which both sides have read the object.
FEATURES = """
    indented keys, uneven indentation, continued line, comment or empty line, text after a title, capitals in a key, colon,
    CRLF, CR, needless quotes, [profile default], profile with two titles, title that means nothing, [DEFAULT], empty value,
    empty variable, file in another place, file turned off, named profile, profile as an option, server in the file of keys,
    two logins, table for S3, services, endpoint_url, ignore_configured_endpoint_urls, use_fips_endpoint,
    use_dualstack_endpoint, AWS_REGION, AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL_STS, credential_source, sso-session,
    profile as its own source, aws_security_token
"""
#: So must each of these in what was sent. They are patterns for the JSON of `Amazon.accepted`.
TRAFFIC = [
    *("AssumeRole.*AssumeRole", "AssumeRoleWithWebIdentity", "ExternalId", "DurationSeconds", "me@work", "arn:minio"),
    *('"key": "key', '"key": "process', '"key": "container', '"key": "host', '"key": "signed_on', '"token": "token'),
    *("//sts.amazonaws.com", "//sts.eu-", "//sts-fips", "api.aws", r"POST https://server\d+.test"),
    *("s3-fips", "s3.dualstack", "s3-accelerate", "amazonaws.com.cn", r"GET https://server\d+.test"),
]
#: And both sides must have refused each of these.
MALFORMED = [
    "repeated section",
    "repeated key",
    "stray line",
    "byte order mark",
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
    """The agent of a container, and the metadata service of a host."""
    if request.url.endswith(("/api/token", "/security-credentials/")):
        return 200, "text"
    keys = temporary_keys("container" if request.url == "/container" else "host")
    return 200, json.dumps({"Code": "Success", "Token": keys.pop("SessionToken"), **keys})


def signer_of(request):
    """Who has signed the request and for what, or None if the signature is wrong."""
    authorization = request.headers.get("Authorization", "")
    parts = re.fullmatch(r"\S+ Credential=(\w+)/(\S+), SignedHeaders=(\S+), Signature=(\w+)", authorization)
    if not parts:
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
    """S3, the token service and single sign-on, at any address. It refuses what the real ones would."""

    def __init__(self):
        #: What matters of each request that it has accepted.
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
        if not signer["scope"][0]:
            return error(400, "EmptyRegion")
        # The bucket may be in the host or in the path, and the global hosts are those of us-east-1.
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
        self.accepted.append(
            {"request": f"{request.method} {request.url.partition('?')[0].rstrip('/')}", **form, **signer}
        )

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
        # We always ask Amazon's ordinary portal, while botocore also applies endpoints and FIPS to it.
        self.accepted.append({**query, "login": request.headers["x-amz-sso_bearer_token"]})
        keys = {name[0].lower() + name[1:]: value for name, value in temporary_keys("signed_on").items()}
        return 200, json.dumps({"roleCredentials": {**keys, "expiration": 32 * 10**12}})

    def outcome(self, read):
        """The requests by which `read` has reached the object, or else its exception."""
        self.accepted = []
        try:
            read()
        except Exception as exception:
            return exception
        return self.accepted


#: Sessions share it, because reading the descriptions of the services takes most of their time.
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
    # botocore ignores this variable, but the command `aws` and Amazon's other libraries read it, and so do we.
    if setup.variables.get("AWS_REGION"):
        session.set_config_variable("region", setup.variables["AWS_REGION"])

    # botocore has looked for the home when it was imported.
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


def remove_comments_after_sso_settings(setup):
    """Returns whether there were any. botocore takes them for a part of the value, but reqsign 4.1 does not."""
    has_changed = False
    for path in filter(Path.is_file, setup.home.rglob("*")):
        text, count = re.subn(rb"(?i)(sso_[^\r\n]*) # comment", rb"\1", path.read_bytes())
        if count:
            path.write_bytes(text)
            has_changed = True
    return has_changed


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
            # If only such a comment has stopped botocore, we must have done what it does without one.
            if isinstance(ours, list) and isinstance(theirs, Exception):
                has_changed = remove_comments_after_sso_settings(setup)
                if has_changed:
                    theirs = amazon.outcome(lambda: read_with_botocore(setup, amazon))

        is_refused = isinstance(ours, (leaselock.InvalidUrl, leaselock.MissingCredentials))
        if ours == theirs:
            seen.update(["same", *setup.features, *(sent for sent in TRAFFIC if re.search(sent, json.dumps(ours)))])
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
        # The generator makes faults on purpose, far more often than people do.
        assert seen["same"] > 0.5 * len(SEEDS)
        assert 0 < seen["only we refuse"] < 0.08 * len(SEEDS)
        assert 0 < seen["only botocore refuses"] < 0.08 * len(SEEDS)


def test_documents_list_what_only_we_refuse():
    # The tests run in a copy that has `docs` beside them, or in the repository.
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

    # If the endpoint were lost, the requests would end at this closed port, and not at Amazon.
    with mock.patch.dict(os.environ, HTTPS_PROXY="http://127.0.0.1:1"):
        with leaselock.open(url, allow_http=True, check=False).lock("x", timeout=0):
            assert leaselock.open(f"{url}?{query}").lock("x").inspect()["state"] == "held"
