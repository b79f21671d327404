"""leaselock finds credentials, regions and servers the same way as the cloud providers' own tools.

A TLS proxy on loopback simulates the whole internet, so the tests can see which host each request is for. boto3 uses
the same proxy, and serves as the reference for AWS.
"""

import contextlib
import copy
import html
import json
import os
import re
import ssl
import subprocess
import threading
from datetime import datetime, timedelta, timezone
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qsl, unquote_plus, urlsplit

import boto3
import botocore.config
import botocore.exceptions
import pytest

import leaselock
from conftest import FAST_RENEWAL, PATIENCE, eventually, in_a_child, unix_only, url_on

pytestmark = pytest.mark.filterwarnings("ignore:Unverified HTTPS request")

#: Prefixes of the cloud providers' environment variables.
SETTINGS = "AWS_", "AZURE_", "BOTO_", "CLOUDSDK_", "GCE_", "GOOGLE_", "IDENTITY_", "STORAGE_EMULATOR_"
#: A store's response for a lock that has never been used.
ABSENT = 404, "<Error><Code>NoSuchKey</Code></Error>"
AZURE = "az://lake?account_name=team"


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy -keyout key -out crt"
    subprocess.run(make.split(), cwd=folder, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "crt", folder / "key")
    return context


@pytest.fixture
def serve(tls):
    """A function that starts and returns a server, which also acts as a proxy.

    `answer(request)` returns a status, a body and optionally headers. If it returns None, the server doesn't respond.
    """
    servers, ended = [], threading.Event()

    def serve(answer):
        class Handler(BaseHTTPRequestHandler):
            origin = ""

            def do_CONNECT(self):
                self.send_response(200)
                self.end_headers()
                self.origin = "https://" + self.path.removesuffix(":443")
                with tls.wrap_socket(self.connection, server_side=True) as self.request:
                    self.setup()
                    self.handle_one_request()
                    self.finish()

            def respond(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                url = self.origin + self.path
                request = SimpleNamespace(method=self.command, url=url, headers=self.headers, body=body)
                if "leaselock-hedge" in self.headers:
                    # On a busy host, the library may hedge. If we reject the copy, it waits for the original.
                    response = 400, ""
                else:
                    server.seen.append(request)
                    response = answer(request)
                if response is None:
                    ended.wait(PATIENCE)
                    return
                status, text, *headers = response
                self.send_response(status)
                for name, value in [("Content-Length", len(text)), ("Connection", "close"), *headers]:
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(text.encode())

            do_GET = do_PUT = do_POST = do_DELETE = respond

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        # Ignore broken connections from clients that gave up.
        server.handle_error = lambda *_: None
        server.seen, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        servers.append(server)
        return server

    yield serve
    ended.set()
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """An empty home directory, no cloud settings, and no metadata service."""
    for name in list(os.environ):
        if name.startswith(SETTINGS) or name.upper().endswith("_PROXY"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    # Even a failing test must not reach the host's real metadata service.
    for name in ["GCE_METADATA_HOST", "GCE_METADATA_IP"]:
        monkeypatch.setenv(name, "127.0.0.1:1")
    for name in ["AWS_METADATA_ENDPOINT", "IDENTITY_ENDPOINT"]:
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    (tmp_path / ".aws").mkdir()
    return tmp_path


@pytest.fixture
def export(monkeypatch):
    def export(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, str(value))

    return export


def through(proxy, url="s3://lake", **options):
    return leaselock.open(url, proxy_url=proxy.url, allow_invalid_certificates=True, **options)


def at(server, **options):
    return leaselock.open("s3://lake", endpoint=server.url, allow_http=True, **options)


def error(status, code):
    return status, f"<ErrorResponse><Error><Code>{code}</Code><Message>-</Message></Error></ErrorResponse>"


def in_seconds(seconds):
    return (datetime.now(timezone.utc) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


def keys(name, seconds=3600):
    """Returns a response from the container credentials agent or the EC2 metadata service."""
    fields = {"AccessKeyId": name, "SecretAccessKey": "s", "Token": "t", "Expiration": in_seconds(seconds)}
    return 200, json.dumps({"Code": "Success", **fields})


def key_of(request):
    signed = re.search("Credential=([^/]*)", request.headers.get("Authorization", ""))
    return signed and signed[1]


def token_service(request):
    """Simulates AWS STS. Each key id that it issues names the role, the requester and the STS host."""
    form = dict(parse_qsl(request.body or urlsplit(request.url).query))
    action, role = form["Action"], form["RoleArn"].split("/")[1]
    name = f"ASIA_{role}_for_{key_of(request) or form['WebIdentityToken']}_at_{urlsplit(request.url).hostname}"
    fields = {
        "AccessKeyId": re.sub(r"\W", "_", name),
        "SecretAccessKey": "s",
        "SessionToken": "t",
        "Expiration": in_seconds(3600),
    }
    inner = "".join(f"<{field}>{value}</{field}>" for field, value in fields.items())
    return (
        200,
        f"<{action}Response><{action}Result><Credentials>{inner}</Credentials></{action}Result></{action}Response>",
    )


def amazon(request):
    return token_service(request) if request.url.startswith("https://sts.") else ABSENT


def one_after_another(*answers):
    """Returns a handler that gives each answer once, in order, and then keeps calling the last one, a function."""
    first = list(answers[:-1])
    return lambda request: first.pop(0) if first else answers[-1](request)


# ---------------------------------------------------------------------------------------- side by side with boto3

KEYS = {"AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "s"}
OHIO = {**KEYS, "AWS_DEFAULT_REGION": "us-east-2"}
ROLE = "role_arn = arn:aws:iam::123456789012:role/"
WEB_IDENTITY = {"AWS_WEB_IDENTITY_TOKEN_FILE": "{home}/token", "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/pod"}
AGENT = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "{agent}"}
PROCESS = "credential_process = cat {home}/printed\n"
SERVICES = "[default]\nendpoint_url = https://all.test\nservices = own\n[services own]\ns3 =\n  endpoint_url = https://s3.test\n"


def written(name):
    return f"aws_access_key_id = {name}\naws_secret_access_key = s\n"


#: Maps each situation to its environment variables, `~/.aws/config` and `~/.aws/credentials`.
SITUATIONS = {
    "only keys": (KEYS, "", ""),
    "global region": ({**KEYS, "AWS_DEFAULT_REGION": "aws-global"}, "", ""),
    **{
        region: ({**KEYS, "AWS_DEFAULT_REGION": region}, "", "")
        for region in [
            "eu-west-1",
            "cn-northwest-1",
            "us-gov-west-1",
            "eusc-de-east-1",
            "us-iso-east-1",
            "us-isob-east-1",
            "us-isof-south-1",
            "eu-isoe-west-1",
        ]
    },
    "FIPS": ({**OHIO, "AWS_USE_FIPS_ENDPOINT": "true"}, "", ""),
    "FIPS and dual stack": (OHIO, "[default]\nuse_fips_endpoint = true\nuse_dualstack_endpoint = True\n", ""),
    "variable turns FIPS off": (
        {**OHIO, "AWS_USE_FIPS_ENDPOINT": "false"},
        "[default]\nuse_fips_endpoint = true\n",
        "",
    ),
    "dual stack for S3": (OHIO, "[default]\ns3 =\n  use_dualstack_endpoint = true\n", ""),
    "acceleration": (OHIO, "[default]\ns3 =\n  addressing_style = auto\n  use_accelerate_endpoint = true\n", ""),
    "profile's server with keys in variables": (
        KEYS,
        "[default]\nregion = eu-west-1\nendpoint_url = https://minio.test\n",
        "",
    ),
    "region in the file of keys": (KEYS, "[default]\nregion = eu-west-1\n", "[default]\nregion = eu-west-2\n"),
    "long name of the default profile": ({}, "[profile default]\nregion = eu-west-3\n" + written("config"), ""),
    "services section": (KEYS, SERVICES, ""),
    "variable over services section": ({**KEYS, "AWS_ENDPOINT_URL": "https://variable.test"}, SERVICES, ""),
    "variable for S3": (
        {**KEYS, "AWS_ENDPOINT_URL": "https://a.test", "AWS_ENDPOINT_URL_S3": "https://b.test"},
        "",
        "",
    ),
    "ignored endpoints": (
        {**OHIO, "AWS_ENDPOINT_URL": "https://a.test", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"},
        SERVICES,
        "",
    ),
    "variables over named profile": (
        {**KEYS, "AWS_PROFILE": "p"},
        "[profile p]\nregion = eu-west-2\n" + written("p"),
        "",
    ),
    "older variable for the profile": ({"AWS_DEFAULT_PROFILE": "p"}, "", "[p]\n" + written("p")),
    "older variable for the token": ({**KEYS, "AWS_SECURITY_TOKEN": "old"}, "", ""),
    "signatures not skipped": ({"AWS_SKIP_SIGNATURE": "false"}, "", "[default]\n" + written("file")),
    "token of the other file": ({}, "[default]\naws_session_token = stray\n", "[default]\n" + written("file")),
    "file of keys over process": ({}, "[default]\n" + PROCESS, "[default]\n" + written("file")),
    "process over keys in config": ({}, "[default]\n" + PROCESS + written("config"), ""),
    "process in the file of keys": ({}, "", "[default]\n" + PROCESS),
    "profile over agent": (AGENT, "", "[default]\n" + written("file")),
    "profile without keys": ({**AGENT, "AWS_PROFILE": "p"}, "[profile p]\noutput = json\n", ""),
    "web identity over keys in files": (
        WEB_IDENTITY,
        "[default]\nregion = eu-west-1\n",
        "[default]\n" + written("file"),
    ),
    "web identity of a profile": (
        {},
        f"[default]\nregion = eu-west-1\n{ROLE}ci\nweb_identity_token_file = {{home}}/token\n",
        "",
    ),
    "role without a region": ({}, f"[default]\n{ROLE}a\nsource_profile = p\n", "[p]\n" + written("p")),
    "role of a profile's own keys": (
        {},
        f"[default]\n{ROLE}a\nsource_profile = default\n",
        "[default]\n" + written("own"),
    ),
    "chain of roles from a process": (
        {"AWS_DEFAULT_REGION": "eu-west-1"},
        f"[default]\n{ROLE}a\nsource_profile = b\n[profile b]\n{ROLE}b\nsource_profile = c\n[profile c]\n{PROCESS}",
        "",
    ),
    "role from the agent": (AGENT, f"[default]\nregion = eu-west-1\n{ROLE}a\ncredential_source = EcsContainer\n", ""),
}


def summary(request):
    """Returns the request's server, region, key and token. The bucket may be in the host or the path."""
    assert re.fullmatch(r"https://(lake\.[^/]+|[^/]+/lake)/x\.lock", request.url)
    server = urlsplit(request.url).hostname.removeprefix("lake.")
    # These are two names for the same server.
    server = server.replace("s3.amazonaws.com", "s3.us-east-1.amazonaws.com")
    region = request.headers["Authorization"].split("/")[2]
    return server, region, key_of(request), request.headers["x-amz-security-token"]


def read_with_boto3(proxy):
    session = boto3.Session()
    # Configure the session itself, because it creates its own STS clients.
    session._session.set_config_variable("ca_bundle", False)
    session._session.set_default_client_config(botocore.config.Config(proxies={"https": proxy.url}))
    with pytest.raises(botocore.exceptions.ClientError, match="NoSuchKey"):
        session.client("s3", verify=False).get_object(Bucket="lake", Key="x.lock")


@pytest.mark.parametrize("situation", SITUATIONS)
def test_server_and_keys_are_those_of_boto3(situation, serve, home, export):
    variables, config, credentials = SITUATIONS[situation]
    proxy = serve(amazon)
    places = {"home": home, "agent": serve(lambda _: keys("agent")).url}
    export(**{name: value.format(**places) for name, value in variables.items()})
    (home / ".aws/config").write_text(config.format(**places))
    (home / ".aws/credentials").write_text(credentials.format(**places))
    (home / "token").write_text("identity")
    (home / "printed").write_text('{"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "s"}')

    read_with_boto3(proxy)
    expected = summary(proxy.seen[-1])
    proxy.seen.clear()
    through(proxy).lock("x").inspect()

    assert summary(proxy.seen[-1]) == expected


@pytest.mark.parametrize(
    "variables, config, named",
    [
        ({**KEYS, "AWS_PROFILE": "typo"}, "", "AWS_PROFILE"),
        ({**KEYS, "AWS_PROFILE": "a", "AWS_DEFAULT_PROFILE": "b"}, "[profile a]\n[profile b]\n", "AWS_DEFAULT_PROFILE"),
        (KEYS, "[default]\nservices = typo\n", "services typo"),
        (KEYS, f"[default]\nregion = {'aB1' * 13}\n", "the region looks like a secret key"),
        (KEYS, "[default]\nregion = eu-west-1\n\nstray\n", "config is malformed: line 4 is neither"),
        ({**KEYS, "AWS_DEFAULT_REGION": "cn-north-1", "AWS_USE_FIPS_ENDPOINT": "true"}, "", "AWS_USE_FIPS_ENDPOINT"),
        ({}, f"[default]\n{ROLE}a\nsource_profile = default\nmfa_serial = 1\n", "mfa_serial"),
        ({}, f"[default]\n{ROLE}a\nsource_profile = default\n", "cycle"),
        pytest.param(
            {"AWS_PROFILE": "p0"},
            "".join(f"[profile p{n}]\n{ROLE}a\nsource_profile = p{n + 1}\n" for n in range(1000)),
            '"p16" .* source_profile',
            id="long chain",
        ),
    ],
)
def test_setting_that_cannot_be_followed_is_named(variables, config, named, serve, home, export):
    proxy = serve(amazon)
    export(**variables)
    (home / ".aws/config").write_text(config)
    with pytest.raises((leaselock.InvalidUrl, leaselock.MissingCredentials), match=named):
        through(proxy).lock("x").inspect()
    assert not proxy.seen


def test_directory_bucket_is_recognised_by_its_name(serve, export):
    proxy = serve(lambda _: error(403, "AccessDenied"))
    export(**KEYS)
    with pytest.raises(leaselock.LeaselockError):
        through(proxy, "s3://locks--use1-az4--x-s3").lock("x").inspect()
    assert proxy.seen[0].url.startswith("https://locks--use1-az4--x-s3.s3express-use1-az4.us-east-1.amazonaws.com/")


def test_redirect_names_the_region_of_the_bucket(serve, export):
    export(**KEYS)
    store = at(serve(lambda _: (301, "", ("x-amz-bucket-region", "eu-west-1"))))
    with pytest.raises(leaselock.InvalidUrl, match="another region: eu-west-1"):
        store.lock("x").inspect()


def test_request_parameters_of_s3fs_are_sent(serve, export):
    export(**KEYS)
    server = serve(lambda request: ABSENT if request.method == "GET" else error(403, "AccessDenied"))
    parameters = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "ours", "ACL": "bucket-owner-full-control"}
    options = {"s3_additional_kwargs": parameters, "requester_pays": True, "default_fill_cache": False}
    with pytest.raises(leaselock.PermissionDenied):
        at(server, storage_options=options).lock("x").acquire()

    write = next(request for request in server.seen if request.method == "PUT")
    assert write.headers["x-amz-server-side-encryption-aws-kms-key-id"] == "ours"
    assert write.headers["x-amz-request-payer"] == "requester"
    assert write.headers["x-amz-acl"] == "bucket-owner-full-control"
    assert "x-amz-acl" in write.headers["authorization"]


# --------------------------------------------------------------------------------- services that are slow or busy


@pytest.mark.parametrize("hiccup", [(429, ""), (503, "")])
def test_busy_agent_is_asked_again(hiccup, serve, export):
    agent, server = serve(one_after_another(hiccup, lambda _: keys("agent"))), serve(amazon)
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=agent.url)
    at(server).lock("x").inspect()
    assert key_of(server.seen[-1]) == "agent"


@pytest.mark.parametrize("hiccup", [error(400, "Throttling"), error(400, "IDPCommunicationError"), (503, "")])
def test_busy_token_service_is_asked_again(hiccup, serve, home, export):
    proxy = serve(one_after_another(hiccup, amazon))
    (home / "token").write_text("identity")
    export(**{name: value.format(home=home) for name, value in WEB_IDENTITY.items()})
    through(proxy).lock("x").inspect()
    assert "pod_for_identity" in key_of(proxy.seen[-1])


def after(seconds, response):
    threading.Event().wait(seconds)
    return response


def bearer_token():
    """Returns a response that works for the token and metadata services of both Azure and Google."""
    fields = {"access_token": "issued", "token_type": "Bearer", "expires_in": 3600, "expires_on": "4000000000"}
    return 200, json.dumps(fields)


def login_at_store(url, serve, token_service=None):
    """Tries to acquire a lock, and returns the `Authorization` header that the store received."""
    proxy = serve(lambda request: token_service(request) if request.method == "POST" else error(403, "AccessDenied"))
    with pytest.raises(leaselock.PermissionDenied):
        through(proxy, url).lock("x").acquire()
    return next(request.headers["Authorization"] for request in proxy.seen if request.method == "GET")


def test_agent_that_has_lost_a_request_gets_a_copy(serve, export):
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=serve(one_after_another(None, lambda _: keys("agent"))).url)
    assert "agent" in login_at_store("s3://lake", serve)


def test_slow_agent_that_turns_the_copy_away_is_waited_for(serve, export):
    has_refused = threading.Event()

    def answer(request):
        if request is agent.seen[0]:
            assert has_refused.wait(PATIENCE)
            return after(1, keys("agent"))
        has_refused.set()
        return 429, ""

    agent = serve(answer)
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=agent.url)
    assert "agent" in login_at_store("s3://lake", serve)


@pytest.fixture
def token_logins(home, export):
    """Sets up, for each cloud, a login that needs the cloud's token service."""
    (home / "token").write_text("identity")
    export(**{name: value.format(home=home) for name, value in WEB_IDENTITY.items()})
    export(AZURE_CLIENT_ID="id", AZURE_TENANT_ID="tenant", AZURE_CLIENT_SECRET="secret")
    user = {"type": "authorized_user", "client_id": "id", "client_secret": "secret", "refresh_token": "token"}
    (home / "user.json").write_text(json.dumps(user))
    export(GOOGLE_APPLICATION_CREDENTIALS=home / "user.json")


@pytest.mark.parametrize("url", ["s3://lake", "gs://lake", "az://lake?account_name=team"])
def test_token_service_that_is_always_slow_is_waited_for(url, token_logins, serve):
    def answer(request):
        return after(12, token_service(request) if url == "s3://lake" else bearer_token())

    assert re.search("pod_for_identity|Bearer issued", login_at_store(url, serve, answer))


def test_unusable_proxy_of_a_token_service_is_refused(token_logins, serve, export):
    export(HTTPS_PROXY="socks5://127.0.0.1:1", AWS_ENDPOINT_URL_STS="https://sts.invalid")
    with pytest.raises(leaselock.InvalidUrl, match="variable HTTPS_PROXY"):
        at(serve(amazon)).lock("x").acquire()


@pytest.mark.parametrize(
    "url", ["s3://lake", "s3://lake?aws_imdsv1_fallback=true", "gs://lake", "az://lake?account_name=team"]
)
def test_named_metadata_service_that_is_always_slow_is_waited_for(url, serve, export):
    def answer(request):
        if not url.startswith("s3:"):
            return after(6, bearer_token())
        if request.method == "PUT":
            return after(6, (200, "token"))
        if "x-aws-ec2-metadata-token" not in request.headers:
            return 401, ""
        return (200, "role") if request.url.endswith("security-credentials/") else keys("issued")

    service = serve(answer)
    export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT=service.url)
    export(GCE_METADATA_HOST=service.url.removeprefix("http://"), IDENTITY_ENDPOINT=service.url)
    assert "issued" in login_at_store(url, serve)


@pytest.mark.parametrize("url", ["s3://lake", "gs://lake", "az://lake?account_name=team"])
def test_metadata_service_that_stays_busy_is_an_outage(url, serve, export):
    service = serve(lambda _: (429, ""))
    host = service.url.removeprefix("http://")
    export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT=service.url)
    export(GCE_METADATA_HOST=host, GCE_METADATA_IP=host, IDENTITY_ENDPOINT=service.url)
    with pytest.raises(leaselock.Unavailable, match="credentials"):
        leaselock.open(url).lock("x", timeout=0).acquire()


def test_agent_that_is_not_up_yet_is_an_outage(serve, export):
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI="http://127.0.0.1:1/keys")
    with pytest.raises(leaselock.Unavailable, match="credentials"):
        at(serve(amazon)).lock("x", timeout=0).acquire()


def test_token_service_that_says_no_is_not_asked_again(serve, home, export):
    proxy = serve(lambda _: error(400, "InvalidIdentityToken"))
    (home / "token").write_text("identity")
    export(**{name: value.format(home=home) for name, value in WEB_IDENTITY.items()})
    with pytest.raises(leaselock.MissingCredentials, match="InvalidIdentityToken"):
        through(proxy).lock("x").inspect()
    assert len(proxy.seen) == 1


def test_secret_that_azure_refuses_is_sent_once(serve, export):
    proxy = serve(lambda _: (401, json.dumps({"error_description": "the secret has expired"})))
    export(AZURE_CLIENT_ID="id", AZURE_TENANT_ID="tenant", AZURE_CLIENT_SECRET="secret")
    with pytest.raises(leaselock.MissingCredentials, match="the secret has expired"):
        through(proxy, "az://lake?account_name=team").lock("x").inspect()
    assert len(proxy.seen) == 1


@pytest.mark.parametrize("url", ["s3://lake", "gs://lake"])
def test_login_that_is_encoded_twice_is_not_quoted(url, serve, home, export):
    (home / "printed").write_text(json.dumps(json.dumps({"SecretAccessKey": "HUSH"})))
    (home / ".aws/config").write_text("[default]\n" + PROCESS.format(home=home))
    export(GOOGLE_APPLICATION_CREDENTIALS=home / "printed")
    with pytest.raises((leaselock.MissingCredentials, leaselock.InvalidUrl), match="unexpected value") as raised:
        through(serve(amazon), url).lock("x").inspect()
    assert "HUSH" not in str(raised.value)


def test_key_with_white_space_is_refused(serve, export):
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=serve(lambda _: keys("two words")).url)
    with pytest.raises(leaselock.MissingCredentials, match="whitespace"):
        at(serve(amazon)).lock("x").inspect()


def use_metadata_service(serve, export, token_response):
    """Starts an EC2 metadata service that answers every token request with `token_response`."""

    def answer(request):
        if request.method == "PUT":
            return token_response
        return (200, "role") if request.url.endswith("security-credentials/") else keys("host")

    export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT="")
    export(AWS_EC2_METADATA_SERVICE_ENDPOINT=serve(answer).url + "/")


@pytest.fixture
def behind_hop_limit(serve, export):
    """An EC2 metadata service whose token responses never reach us."""
    use_metadata_service(serve, export, token_response=None)


def test_silence_of_a_named_metadata_service_is_an_outage(behind_hop_limit, serve, export):
    export(AWS_IMDSV1_FALLBACK="0")
    with pytest.raises(leaselock.Unavailable, match="hop limit"):
        at(serve(amazon)).lock("x", timeout=7).acquire()


def test_hop_limit_is_overcome_with_the_fallback(behind_hop_limit, serve, export):
    server = serve(lambda _: error(403, "AccessDenied"))
    export(AWS_IMDSV1_FALLBACK="true")
    with pytest.raises(leaselock.PermissionDenied):
        at(server).lock("x").acquire()
    assert key_of(server.seen[-1]) == "host"


@pytest.mark.parametrize("status", [403, 404, 405])
def test_metadata_service_without_tokens_works_with_the_fallback(status, serve, export):
    use_metadata_service(serve, export, token_response=(status, ""))
    server = serve(amazon)
    export(AWS_IMDSV1_FALLBACK="true")
    at(server).lock("x").inspect()
    assert key_of(server.seen[-1]) == "host"


def test_keys_near_their_end_are_not_fetched_for_each_request(serve, export):
    agent = serve(lambda _: keys("agent", seconds=290))
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=agent.url)
    store = at(serve(amazon))
    for _ in range(5):
        store.lock("x").inspect()
    assert len(agent.seen) == 1


@pytest.mark.parametrize("setting", ["option", "variable"])
def test_local_service_is_not_asked_through_the_proxy(setting, serve, export):
    proxy = serve(amazon)
    export(AWS_CONTAINER_CREDENTIALS_FULL_URI=serve(lambda _: keys("agent")).url)
    if setting == "variable":
        export(HTTP_PROXY=proxy.url)
    options = {"proxy_url": proxy.url} if setting == "option" else {}
    leaselock.open("s3://lake", endpoint="http://store.test", allow_http=True, **options).lock("x").inspect()
    assert {request.url for request in proxy.seen} == {"http://store.test/lake/x.lock"}


# ------------------------------------------------------------------------------ credentials that the store rejects


@pytest.mark.parametrize("source", ["file", "function"])
@pytest.mark.parametrize("operation", ["read", "list"])
def test_refused_keys_are_replaced(source, operation, serve, home):
    current = SimpleNamespace(key=None)

    def log_in(key):
        current.key = key
        (home / ".aws/credentials").write_text("[default]\n" + written(key))

    def answer(request):
        if key_of(request) != current.key:
            return error(400, "ExpiredToken")
        return (200, "<ListBucketResult></ListBucketResult>") if "list-type" in request.url else ABSENT

    def provide():
        return {"access_key_id": current.key, "secret_access_key": "s"}

    log_in("first")
    server = serve(answer)
    store = at(server, credential_provider=provide if source == "function" else None)
    store.lock("x").inspect()

    log_in("second")
    server.seen.clear()
    if operation == "read":
        store.lock("x").inspect()
    else:
        assert list(store.list()) == []
    assert key_of(server.seen[0]) == "first"
    assert key_of(server.seen[-1]) == "second"


def test_refused_renewal_is_repeated_with_new_keys(serve, home):
    record = SimpleNamespace(key="first", body=None, version=0)

    def answer(request):
        if key_of(request) != record.key:
            return error(400, "ExpiredToken")
        if not request.url.endswith("/x.lock"):
            return ABSENT
        if request.method == "PUT":
            record.body = request.body
            record.version += 1
        elif record.body is None:
            return ABSENT
        headers = ("ETag", f'"{record.version}"'), ("Last-Modified", formatdate(usegmt=True))
        return 200, record.body if request.method == "GET" else "", *headers

    (home / ".aws/credentials").write_text("[default]\n" + written("first"))
    server = serve(answer)
    with at(server, check=False).lock("x", renew_every=FAST_RENEWAL) as guard:
        (home / ".aws/credentials").write_text("[default]\n" + written("second"))
        record.key = "second"
        renewed = record.version + 2
        eventually("the lease is renewed with the new keys", lambda: record.version >= renewed)
        assert guard.is_held


def test_refused_release_only_warns(serve, export, caplog):
    bucket = SimpleNamespace(is_refusing=False)

    def answer(request):
        if request.method != "PUT":
            return ABSENT
        return error(403, "AccessDenied") if bucket.is_refusing else (200, "", ("ETag", '"1"'))

    export(**KEYS)
    store = at(serve(answer), check=False)
    guard = store.lock("other").acquire()
    with store.lock("orders"):
        bucket.is_refusing = True

    assert guard.release() is False
    eventually("the reason is logged", lambda: re.search("orders: .*refused the release.*AccessDenied", caplog.text))


@pytest.mark.parametrize("name", ["aws_role_arn", "AWS_ROLE_ARN", "s3.role-arn", "client.role-arn"])
def test_role_that_would_be_ignored_is_refused(name, export):
    export(**KEYS)
    with pytest.raises(leaselock.InvalidUrl, match="would be ignored.*profile"):
        leaselock.open("s3://lake", storage_options={name: "arn:aws:iam::123456789012:role/writer"})


def test_refused_token_of_the_host_is_replaced(serve, export):
    current = SimpleNamespace(token="first")
    service = serve(lambda _: (200, json.dumps({"access_token": current.token, "expires_in": 3600})))
    export(GCE_METADATA_HOST=service.url.removeprefix("http://"))
    proxy = serve(
        lambda request: ABSENT if request.headers["Authorization"] == f"Bearer {current.token}" else (401, "")
    )
    lock = through(proxy, "gs://lake").lock("x")
    lock.inspect()

    current.token = "second"
    lock.inspect()
    assert proxy.seen[-1].headers["Authorization"] == "Bearer second"


# ----------------------------------------------------------------------------------------- sources that disappear

USER = "[default]\n" + written("user")


@pytest.fixture
def role_of_host(serve, export):
    def answer(request):
        return (200, "text") if request.url.endswith(("/api/token", "/security-credentials/")) else keys("host")

    export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT=serve(answer).url)


@pytest.fixture
def bucket(serve):
    """A proxy that simulates S3 and STS. S3 accepts any key not in `expired`, and logs each key in `signers`."""

    def answer(request):
        if request.url.startswith("https://sts."):
            return token_service(request)
        proxy.signers.append(key_of(request))
        return error(400, "ExpiredToken") if key_of(request) in proxy.expired else ABSENT

    proxy = serve(answer)
    proxy.expired, proxy.signers = [], []
    return proxy


def rewrite(file, text):
    if text is None:
        file.unlink()
    else:
        file.write_text(text.format(home=file.parents[1]))


@pytest.mark.parametrize(
    "config, credentials, file, meanwhile",
    [
        ("", USER, "credentials", ""),
        ("", USER, "credentials", None),
        ("", USER, "credentials", "[default]\n"),
        ("[default]\n" + written("other"), USER, "credentials", ""),
        ("[default]\n" + PROCESS, USER, "credentials", ""),
        (USER, "", "config", ""),
        ("[default]\n" + PROCESS, "", "config", "[default]\nregion = us-east-1\n"),
        (f"[default]\nsource_profile = default\n{ROLE}a\n", USER, "config", "[default]\nsource_profile = default\n"),
        (f"[default]\n{ROLE}a\nweb_identity_token_file = {{home}}/token\n", USER, "config", None),
    ],
)
def test_source_that_disappears_is_not_passed_over(config, credentials, file, meanwhile, role_of_host, bucket, home):
    files = {"config": config, "credentials": credentials}
    for name, text in files.items():
        rewrite(home / ".aws" / name, text)
    (home / "token").write_text("identity")
    (home / "printed").write_text('{"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "s"}')
    lock = through(bucket).lock("x")
    lock.inspect()
    first = bucket.signers[0]

    rewrite(home / ".aws" / file, meanwhile)
    bucket.expired.append(first)
    with pytest.raises(leaselock.PermissionDenied, match="no longer has.*restart"):
        lock.inspect()
    # Task queues open a new store for each task.
    with pytest.raises(leaselock.MissingCredentials, match="no longer has.*restart"):
        through(bucket, "s3://another").lock("x").inspect()

    rewrite(home / ".aws" / file, files[file])
    bucket.expired.clear()
    through(bucket).lock("x").inspect()
    assert set(bucket.signers) == {first}


@unix_only
def test_forked_child_does_not_pass_over_the_source_of_its_parent(role_of_host, bucket, home):
    file = home / ".aws/credentials"
    file.write_text(USER)
    lock = through(bucket).lock("x")
    lock.inspect()
    file.write_text("")

    def child():
        with pytest.raises(leaselock.MissingCredentials, match="no longer has"):
            lock.inspect()
        file.write_text(USER)
        eventually("the keys are read again", lambda: can_read(lock))

    assert in_a_child(child) == 0
    assert set(bucket.signers) == {"user"}


@unix_only
def test_forked_child_does_not_pass_over_the_google_login_of_its_parent(serve, home, export):
    host = serve(lambda _: bearer_token())
    proxy = serve(lambda request: bearer_token() if request.method == "POST" else ABSENT)
    export(GCE_METADATA_HOST=host.url.removeprefix("http://"), CLOUDSDK_CONFIG=home)
    file = home / "application_default_credentials.json"
    file.write_text(json.dumps(PERSON))
    lock = through(proxy, "gs://lake").lock("x")
    lock.inspect()
    file.unlink()

    def child():
        with pytest.raises(leaselock.MissingCredentials, match="no longer exist"):
            lock.inspect()

    assert in_a_child(child) == 0
    assert not host.seen


@unix_only
def test_forked_child_keeps_the_variables_of_its_parents_store(role_of_host, serve, export, monkeypatch):
    own, other = serve(lambda _: ABSENT), serve(lambda _: ABSENT)
    export(AWS_ENDPOINT_URL=own.url, AWS_ACCESS_KEY_ID="user", AWS_SECRET_ACCESS_KEY="s")
    lock = leaselock.open("s3://lake", allow_http=True).lock("x")
    export(AWS_ENDPOINT_URL=other.url)
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")

    assert in_a_child(lock.inspect) == 0
    assert {key_of(request) for request in own.seen} == {"user"}
    assert not other.seen


@unix_only
@pytest.mark.parametrize("meanwhile", [None, "", "[default]\nendpoint_url = https://other.test\n"])
def test_forked_child_refuses_another_server_than_its_parents(meanwhile, bucket, home):
    """On another server, the child could acquire locks that its parent holds."""
    (home / ".aws/credentials").write_text(USER)
    file, text = home / ".aws/config", "[default]\nendpoint_url = https://own.test\n"
    file.write_text(text)
    lock = through(bucket).lock("x")
    rewrite(file, meanwhile)

    def child():
        with pytest.raises(leaselock.InvalidUrl, match="different server or directory"):
            lock.inspect()
        file.write_text(text)
        lock.inspect()

    assert in_a_child(child) == 0
    assert {urlsplit(request.url).hostname for request in bucket.seen} == {"own.test"}


@unix_only
def test_forked_child_refuses_another_directory_than_its_parents(tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "new").mkdir()
    link = tmp_path / "current"
    link.symlink_to("old")
    lock = leaselock.open(link.as_uri()).lock("x")

    def child():
        with pytest.raises(leaselock.InvalidUrl, match="different server or directory"):
            lock.try_acquire()

    with lock:
        link.unlink()
        link.symlink_to("new")
        assert in_a_child(child) == 0


@pytest.mark.parametrize("make_copy", [copy.copy, copy.deepcopy])
def test_copy_of_a_store_keeps_its_server(make_copy, serve, export):
    own, other = serve(lambda _: ABSENT), serve(lambda _: ABSENT)
    export(AWS_ENDPOINT_URL=own.url, AWS_ACCESS_KEY_ID="user", AWS_SECRET_ACCESS_KEY="s")
    store = leaselock.open("s3://lake", allow_http=True)
    export(AWS_ENDPOINT_URL=other.url)

    make_copy(store).lock("x").inspect()

    assert own.seen and not other.seen


def can_read(lock):
    try:
        return lock.inspect()
    except (leaselock.PermissionDenied, leaselock.MissingCredentials):
        return False


def test_keys_that_come_back_are_used(role_of_host, bucket, home):
    file = home / ".aws/credentials"
    file.write_text(USER)
    lock = through(bucket).lock("x")
    lock.inspect()
    file.write_text("")
    bucket.expired.append("user")
    assert not can_read(lock)

    file.write_text("[default]\n" + written("rotated"))

    eventually("the new keys are read", lambda: can_read(lock))
    assert set(bucket.signers) == {"user", "rotated"}


@pytest.mark.parametrize("setting", [{"AWS_PROFILE": "default"}, {"AWS_EC2_METADATA_DISABLED": "true"}])
def test_store_can_be_made_to_wait_for_a_file_that_comes_late(setting, role_of_host, bucket, home, export):
    export(**setting)
    lock = through(bucket).lock("x")
    with pytest.raises(leaselock.MissingCredentials):
        lock.inspect()

    (home / ".aws/credentials").write_text(USER)

    def has_read():
        with contextlib.suppress(leaselock.MissingCredentials):
            return lock.inspect()

    eventually("the store has read the file", has_read)
    assert set(bucket.signers) == {"user"}


def test_only_a_new_store_takes_a_source_that_has_appeared(role_of_host, bucket, home):
    lock = through(bucket).lock("x")
    lock.inspect()

    (home / ".aws/credentials").write_text(USER)
    bucket.expired.append("host")

    assert not can_read(lock)
    assert set(bucket.signers) == {"host"}
    assert can_read(through(bucket).lock("x"))


@pytest.mark.parametrize("meanwhile", [None, "", '{{"type": '])
@pytest.mark.parametrize("login", ["person", "federation", "azure"])
def test_login_file_that_disappears_does_not_lead_to_the_host(login, meanwhile, serve, home, export):
    def answer(request):
        if request.method == "POST":
            return bearer_token() if file.exists() and file.read_text() == text else (400, "")
        return (401, "") if state.has_expired else ABSENT

    state, host, proxy = SimpleNamespace(has_expired=False), serve(lambda _: bearer_token()), serve(answer)
    file = home / "application_default_credentials.json"
    export(GCE_METADATA_HOST=host.url.removeprefix("http://"), IDENTITY_ENDPOINT=host.url, CLOUDSDK_CONFIG=home)
    export(AZURE_CLIENT_ID="id", AZURE_TENANT_ID="tenant", AZURE_FEDERATED_TOKEN_FILE=file)
    federation = {**FEDERATION, "credential_source": {"file": str(file), "format": {"type": "text"}}}
    text = json.dumps(federation if login == "federation" else PERSON)
    file.write_text(text)
    url = AZURE if login == "azure" else "gs://lake"
    lock = through(proxy, url).lock("x")
    lock.inspect()

    rewrite(file, meanwhile)
    state.has_expired = True

    assert not can_read(lock)
    with pytest.raises((leaselock.MissingCredentials, leaselock.InvalidUrl)):
        through(proxy, url).lock("x").inspect()
    assert not host.seen


# ---------------------------------------------------------------------------------- what a login may send and show

#: No error may contain any of the parts that begin with HUSH. Form encoding, JSON and HTML each escape some of the
#: other characters.
SECRET = "HUSH1/HUSH2+HUSH3&HUSH4=="
LOGINS = [
    "web identity",
    "role",
    "container",
    "service principal",
    "workload identity",
    "App Service",
    "Fabric",
    "federation",
    "source of a federation",
    "workforce user",
]


@pytest.fixture
def log_in(home, export):
    """A function that sets up one of `LOGINS` to send `SECRET` to `service`, and returns the store's URL."""

    def log_in(login, service):
        token = home / "token"
        token.write_text(SECRET + "\n")
        client = {"AZURE_CLIENT_ID": "id", "AZURE_TENANT_ID": "tenant", "AZURE_AUTHORITY_HOST": service}
        if login == "web identity":
            export(AWS_ENDPOINT_URL_STS=service, **{**WEB_IDENTITY, "AWS_WEB_IDENTITY_TOKEN_FILE": token})
        elif login == "role":
            export(AWS_ENDPOINT_URL_STS=service)
            (home / ".aws/config").write_text(f"[default]\n{ROLE}a\nsource_profile = default\n")
            (home / ".aws/credentials").write_text(f"{USER}aws_session_token = {SECRET}\n")
        elif login == "container":
            export(AWS_CONTAINER_CREDENTIALS_FULL_URI=service, AWS_CONTAINER_AUTHORIZATION_TOKEN=f"Basic {SECRET}")
        elif login == "service principal":
            export(AZURE_CLIENT_SECRET=SECRET, **client)
        elif login == "workload identity":
            export(AZURE_FEDERATED_TOKEN_FILE=token, **client)
        elif login == "App Service":
            export(IDENTITY_ENDPOINT=service, IDENTITY_HEADER=SECRET)
        elif login == "Fabric":
            export(AZURE_FABRIC_TOKEN_SERVICE_URL=service, AZURE_FABRIC_SESSION_TOKEN=SECRET)
            export(AZURE_FABRIC_WORKLOAD_HOST="host", AZURE_FABRIC_CLUSTER_IDENTIFIER="cluster")
        elif login == "workforce user":
            user = {**WORKFORCE, "token_url": service, "client_secret": SECRET, "refresh_token": "HUSH5/HUSH6"}
            (home / "login.json").write_text(json.dumps(user))
            export(GOOGLE_APPLICATION_CREDENTIALS=home / "login.json")
            return "gs://lake"
        else:
            source = {"file": str(token)} if login == "federation" else {"url": service, "headers": {"X-Own": SECRET}}
            file = {**FEDERATION, "token_url": service, "credential_source": {**source, "format": {"type": "text"}}}
            (home / "login.json").write_text(json.dumps(file))
            export(GOOGLE_APPLICATION_CREDENTIALS=home / "login.json")
            return "gs://lake"
        return "s3://lake" if login in ["web identity", "role", "container"] else AZURE

    return log_in


@pytest.mark.parametrize("login", LOGINS)
def test_login_over_plain_http_needs_permission_unless_it_is_local(login, log_in, serve):
    proxy, local = serve(lambda _: (400, "")), serve(lambda _: (400, ""))
    url = log_in(login, "http://login.test")
    with pytest.raises(leaselock.InvalidUrl, match="(?s)http://login.test.*allow_http=true"):
        through(proxy, url).lock("x").acquire()
    assert not proxy.seen

    with pytest.raises(leaselock.MissingCredentials):
        through(proxy, url, allow_http=True).lock("x").acquire()
    assert proxy.seen[0].url.startswith("http://login.test")

    with pytest.raises(leaselock.MissingCredentials):
        through(proxy, log_in(login, local.url)).lock("x").acquire()
    assert local.seen


@pytest.mark.parametrize("options", [{"client_kwargs": {"region_name": "eu-west-1"}}, {"s3.region": "eu-west-1"}])
def test_options_of_s3fs_and_pyiceberg_allow_plain_http_only_if_the_store_uses_it(options, log_in, serve, export):
    proxy = serve(lambda _: (400, ""))
    url = log_in("web identity", "http://login.test")
    with pytest.raises(leaselock.InvalidUrl, match="(?s)http://login.test.*allow_http=true"):
        through(proxy, url, storage_options=options).lock("x").acquire()
    assert not proxy.seen

    export(AWS_ENDPOINT_URL="http://login.test")
    with pytest.raises(leaselock.MissingCredentials):
        through(proxy, url, storage_options=options).lock("x").acquire()
    assert proxy.seen[0].url.startswith("http://login.test")


@pytest.mark.parametrize("escape", [str, unquote_plus, html.escape, lambda text: text.replace("/", "\\/")])
@pytest.mark.parametrize("login", LOGINS)
def test_refusal_that_quotes_the_login_is_shown_without_its_secret(login, escape, log_in, serve):
    def answer(request):
        quoted = escape(f"{request.body} {dict(request.headers)}")
        assert "HUSH" in quoted
        return 400, json.dumps({"error_description": f"we do not like {quoted}"})

    service = serve(answer)
    with pytest.raises(leaselock.MissingCredentials, match="we do not like") as raised:
        through(service, log_in(login, "https://login.test")).lock("x").inspect()
    assert "HUSH" not in str(raised.value)


@pytest.mark.parametrize(
    "command, said",
    [
        ("VAULT_TOKEN=HUSH vault read x", "write `env` before it"),
        ("TOKEN=a/HUSH vault", "write `env` before it"),
        ('"vault login HUSH"', "cannot run"),
        ("sh -c 'echo assertion=eyJa.eyJb.HUSH is refused >&2; exit 1'", "is refused"),
    ],
)
def test_credential_process_that_fails_is_reported_without_its_secret(command, said, serve, home):
    (home / ".aws/config").write_text(f"[default]\ncredential_process = {command}\n")
    with pytest.raises(leaselock.MissingCredentials, match=said) as raised:
        at(serve(amazon)).lock("x").inspect()
    assert "HUSH" not in str(raised.value)


OWN_ROLE = f"{ROLE}a\nsource_profile = base\n"
SIGN_ON = "sso_account_id = 1\nsso_role_name = a\nsso_region = eu-west-1\nsso_start_url = https://portal.test\n"
#: Profiles that together contain every key we read.
PROFILES = [
    OWN_ROLE + "role_session_name = me\nexternal_id = ours\nduration_seconds = 900\nsts_regional_endpoints = legacy\n",
    f"{ROLE}a\ncredential_source = Ec2InstanceMetadata\nec2_metadata_service_endpoint = http://127.0.0.1:1\n",
    f"{ROLE}a\nweb_identity_token_file = {{home}}/token\nregion = eu-west-1\n",
    SIGN_ON + "sso_session = own\n",
    "credential_process = ls /absent\n",
    written("id") + "aws_session_token = t\nregion = eu-west-1\nservices = own\n",
    written("id") + "endpoint_url = https://store.test\nregion = eu-west-1\n",
]
#: Ways in which a secret can end up in another key's `value`.
SLIPS = {
    "indented": "{value}\n  aws_secret_access_key = {secret}",
    "indented with a colon": "{value}\n\tAWS_SESSION_TOKEN: {secret}\n\toutput: json",
    "indented alone": "{value}\n  {secret}",
    "on the same line": "{value} aws_security_token = {secret} # old",
    "in its place": "{secret}",
}
AMAZON_SECRETS = ["wJalrXUtnHUSH/K7MDHUSH+bPxRfiCYEXAMPHUSH", "wJalrXUtnHUSH1K7MDHUSH2bPxRfiCYEXAMPHUSH"]


def refuse_and_quote(request):
    """Rejects the request and, like the real services, quotes the offending values."""
    scope = re.search("Credential=([^,]*)", request.headers.get("Authorization", ""))
    quoted = html.escape(f"{request.url} {scope and scope[1]} {unquote_plus(request.body)}")
    return 403, f"<ErrorResponse><Error><Code>AccessDenied</Code><Message>{quoted}</Message></Error></ErrorResponse>"


@pytest.mark.parametrize("slip", SLIPS)
@pytest.mark.parametrize("profile", PROFILES, ids=range(len(PROFILES)))
def test_secret_that_has_slipped_into_another_key_of_a_profile_is_not_quoted(profile, slip, serve, home):
    proxy = serve(refuse_and_quote)
    (home / "token").write_text("token")
    (home / ".aws/credentials").write_text("[base]\n" + written("base"))
    sections = "[services own]\nsts =\n  endpoint_url = https://sts.test\n[sso-session own]\n"
    # A password that looks like an ordinary word can only be recognised by its position.
    secrets = AMAZON_SECRETS if slip == "in its place" else [*AMAZON_SECRETS, "hush1234"]

    quoted = []
    for line in profile.format(home=home).splitlines():
        key, value = line.split(" = ")
        for secret in secrets:
            slipped = f"{key} = {SLIPS[slip].format(value=value, secret=secret)}"
            (home / ".aws/config").write_text(
                f"[default]\n{profile.format(home=home).replace(line, slipped)}{sections}"
            )
            with pytest.raises(leaselock.LeaselockError) as raised:
                through(proxy).lock("x").inspect()
            if "hush" in str(raised.value).lower():
                quoted.append(f"{key}: {raised.value}")
    assert quoted == []


@pytest.mark.parametrize("field", ["Version", "Code", "AccessKeyId", "Expiration"])
@pytest.mark.parametrize("source", ["process", "container", "host", "function"])
def test_secret_in_another_field_of_an_answer_is_not_quoted(source, field, serve, home, export):
    given = {"AccessKeyId": "id", "SecretAccessKey": "s", "Token": "t", "Expiration": in_seconds(3600)}
    given[field] = AMAZON_SECRETS[0]
    printed = json.dumps({"Version": 1, "Code": "Success", **given})
    agent = serve(lambda request: (200, "text" if request.url.endswith(("/token", "-credentials/")) else printed))
    if source == "process":
        (home / "printed").write_text(printed)
        (home / ".aws/config").write_text("[default]\n" + PROCESS.format(home=home))
    elif source == "container":
        export(AWS_CONTAINER_CREDENTIALS_FULL_URI=agent.url)
    elif source == "host":
        export(AWS_EC2_METADATA_DISABLED="false", AWS_METADATA_ENDPOINT=agent.url)

    store = through(serve(refuse_and_quote), credential_provider=(lambda: given) if source == "function" else None)
    with pytest.raises(leaselock.LeaselockError) as raised:
        store.lock("x").inspect()
    assert "HUSH" not in str(raised.value)


def test_refusal_of_a_role_names_it_and_shows_the_line_that_has_slipped(serve, home):
    (home / ".aws/credentials").write_text("[base]\n" + written("base"))
    config = f"[default]\nsource_profile = base\n{ROLE}EKSAdmin\n  aws_secret_access_key = HUSH\n"
    (home / ".aws/config").write_text(config)
    with pytest.raises(leaselock.MissingCredentials, match=r"role/EKSAdmin\\naws_secret_access_key = \(hidden\)"):
        through(serve(lambda _: error(400, "ValidationError"))).lock("x").inspect()


# ------------------------------------------------------------------------------------ credentials from a function


@pytest.mark.parametrize(
    "url, given, sent",
    [
        ("gs://lake", {"token": "abc"}, "Bearer abc"),
        (AZURE, {"bearer_token": "abc"}, "Bearer abc"),
        (AZURE, {"account_key": "c2VjcmV0"}, "SharedKey team:"),
        (AZURE, {"sas_token": "?sv=1&sig=a%2Bb%3D"}, "?sv=1&sig=a%2Bb%3D"),
        (AZURE, {"sas_token": [("sv", "1"), ("sig", "a+b=")]}, "?sv=1&sig=a%2Bb%3D"),
    ],
)
def test_function_serves_each_cloud(url, given, sent, serve):
    proxy = serve(lambda _: ABSENT)
    through(proxy, url, credential_provider=lambda: given).lock("x").inspect()
    assert sent in proxy.seen[-1].headers.get("Authorization", proxy.seen[-1].url)


@pytest.mark.parametrize(
    "url, given, fault",
    [
        ("s3://lake", {"token": "HUSH"}, "needs an access key ID"),
        ("gs://lake", {"access_key_id": "id", "secret_access_key": "HUSH"}, "needs a bearer token"),
        ("gs://lake", {"token": "HUSH HUSH"}, "whitespace"),
        ("gs://lake", {"token": "HUSH", "expires_at": -1}, "seconds since 1970"),
        ("gs://lake", {"token": "t", "expires_at": "HUSH"}, "expiry that is not a time"),
        ("s3://lake", ({"access_key_id": "id", "secret_access_key": "s"}, "HUSH"), "expiry that is not a time"),
        ("s3://lake", ({"access_key_id": "id", "secret_access_key": "s"}, b"HUSH"), "expiry that is not a time"),
        ("s3://lake", {"aHUSH/1": "secret_access_key"}, "a field that is unknown"),
        ("gs://lake", {}, "neither access keys nor a token"),
        (AZURE, {"account_key": "HUSH!"}, "Base64"),
        (AZURE, {"sas_token": "HUSH"}, "shared access signature"),
    ],
)
def test_unusable_answer_of_a_function_is_explained_and_not_quoted(url, given, fault, serve):
    proxy = serve(lambda _: ABSENT)
    with pytest.raises(leaselock.MissingCredentials, match=fault) as raised:
        through(proxy, url, credential_provider=lambda: given).lock("x").inspect()
    assert "HUSH" not in str(raised.value) and not proxy.seen


# ---------------------------------------------------------------------------------------------------------- Google

IMPERSONATION = "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/a@p.iam.gserviceaccount.com:generateAccessToken"
#: The credentials file that google-github-actions/auth writes.
FEDERATION = {
    "type": "external_account",
    "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/github",
    "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
    "token_url": "https://sts.googleapis.com/v1/token",
    "credential_source": {
        "url": "https://actions.test/token",
        "headers": {"Authorization": "Bearer job"},
        "format": {"type": "json", "subject_token_field_name": "value"},
    },
}
PERSON = {"type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "person"}
#: What `gcloud` writes for a user who signs in through another identity provider.
WORKFORCE = {
    **PERSON,
    "type": "external_account_authorized_user",
    "audience": "//iam.googleapis.com/locations/global/workforcePools/p/providers/okta",
    "token_url": "https://sts.googleapis.com/v1/oauthtoken",
    "universe_domain": "googleapis.com",
}


def google(request):
    """Simulates Google's token services. Each issued token names the one it was exchanged for."""
    host = urlsplit(request.url).hostname
    bearer = request.headers.get("Authorization", "").removeprefix("Bearer ")
    if host == "actions.test":
        return 200, json.dumps({"value": f"github-{bearer}"})
    if host == "sts.googleapis.com":
        subject = dict(parse_qsl(request.body))["subject_token"]
        return 200, json.dumps({"access_token": f"federated-{subject}", "expires_in": 3600})
    if host == "oauth2.googleapis.com":
        return 200, json.dumps({"access_token": "person", "expires_in": 3600})
    if host == "iamcredentials.googleapis.com":
        return 200, json.dumps({"accessToken": f"account-{bearer}", "expireTime": in_seconds(3600)})
    return ABSENT


@pytest.mark.parametrize(
    "login, token",
    [
        (FEDERATION, "federated-github-job"),
        ({**FEDERATION, "service_account_impersonation_url": IMPERSONATION}, "account-federated-github-job"),
        (
            {
                "type": "impersonated_service_account",
                "service_account_impersonation_url": IMPERSONATION,
                "source_credentials": PERSON,
            },
            "account-person",
        ),
    ],
)
@pytest.mark.parametrize("variable", ["GOOGLE_APPLICATION_CREDENTIALS", "CLOUDSDK_CONFIG"])
def test_logins_of_google_without_a_key(login, token, variable, serve, home, export):
    file = home / "application_default_credentials.json"
    file.write_text(json.dumps(login))
    export(**{variable: home if variable == "CLOUDSDK_CONFIG" else file})
    proxy = serve(google)
    through(proxy, "gs://lake").lock("x").inspect()
    assert proxy.seen[-1].headers["Authorization"] == f"Bearer {token}"


def test_refused_federation_tells_why(serve, home, export):
    refusal = 400, json.dumps({"error": "unauthorized_client", "error_description": "the condition does not hold"})
    proxy = serve(lambda request: refusal if "//sts." in request.url else google(request))
    (home / "login.json").write_text(json.dumps(FEDERATION))
    export(GOOGLE_APPLICATION_CREDENTIALS=home / "login.json")
    with pytest.raises(leaselock.MissingCredentials, match="the condition does not hold"):
        through(proxy, "gs://lake").lock("x").inspect()


@pytest.mark.parametrize("form", ["http://{}", "{}"])
def test_emulator_of_google_is_found_by_its_variable(form, home, export):
    url, _, query = url_on("gcs", home).partition("?")
    emulator = json.loads(dict(parse_qsl(query))["google_service_account_key"])["gcs_base_url"]
    # If the variable were ignored, requests would hit this closed port instead of reaching Google.
    export(STORAGE_EMULATOR_HOST=form.format(emulator.removeprefix("http://")), HTTPS_PROXY="http://127.0.0.1:1")
    with leaselock.open(url, check=False).lock("x"):
        assert leaselock.open(f"{url}?{query}").lock("x").inspect()["state"] == "held"


# ----------------------------------------------------------------------------------------------------------- Azure


@pytest.mark.parametrize("setting", ["option", "variable"])
def test_connection_string_opens_the_same_place(setting, home, export):
    url, _, query = url_on("azurite", home).partition("?")
    name, key, endpoint = (
        dict(parse_qsl(query))[f"azure_storage_{part}"] for part in ["account_name", "account_key", "endpoint"]
    )
    string = f"DefaultEndpointsProtocol=http;AccountName={name};AccountKey={key};BlobEndpoint={endpoint};"
    if setting == "variable":
        export(AZURE_STORAGE_CONNECTION_STRING=string)
    options = {"connection_string": string} if setting == "option" else {}
    with leaselock.open(url, check=False, storage_options=options).lock("x"):
        assert leaselock.open(f"{url}?{query}").lock("x").inspect()["state"] == "held"


def test_connection_string_applies_to_its_own_account_only(serve, export):
    proxy = serve(lambda _: ABSENT)
    string = "BlobEndpoint=https://team.blob.core.windows.net/;SharedAccessSignature=sv=1&sig=secret"
    export(AZURE_STORAGE_CONNECTION_STRING=string)
    through(proxy, "az://lake").lock("x").inspect()
    assert proxy.seen[-1].url == "https://team.blob.core.windows.net/lake/x.lock?sv=1&sig=secret"

    export(AZURE_STORAGE_TOKEN="token")
    through(proxy, "abfss://lake@other.dfs.core.windows.net").lock("x").inspect()
    assert proxy.seen[-1].url == "https://other.blob.core.windows.net/lake/x.lock"

    export(AZURE_STORAGE_ACCOUNT="other")
    with pytest.raises(leaselock.InvalidUrl, match="AZURE_STORAGE_CONNECTION_STRING names a different account"):
        leaselock.open("az://lake")


@pytest.mark.parametrize(
    "string", ["HUSH", "AccountKey=HUSH", "'AccountName=a;AccountKey=HUSH'", "AccountName=a;AccountKey=HUSH!"]
)
def test_malformed_connection_string_is_not_quoted(string, export):
    export(AZURE_STORAGE_CONNECTION_STRING=string)
    with pytest.raises(leaselock.InvalidUrl) as raised:
        leaselock.open("az://lake")
    assert "HUSH" not in str(raised.value)
    assert "AZURE_STORAGE_CONNECTION_STRING is invalid" in str(raised.value)
