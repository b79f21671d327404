"""Tests that credential, profile and CA files work as editors and other tools save them, or are named as the cause."""

import codecs
import hashlib
import json
import ssl
import subprocess
import sys
from urllib.parse import parse_qsl

import pytest

import leaselock
from conftest import unix_only
from test_botocore import signer_of
from test_credentials import (  # noqa: F401 (fixtures)
    ABSENT,
    AZURE,
    FEDERATION,
    KEYS,
    PERSON,
    ROLE,
    WEB_IDENTITY,
    WORKFORCE,
    amazon,
    export,
    google,
    home,
    key_of,
    keys,
    serve,
    summary,
    through,
    tls,
    token_service,
    written,
)

# ruff: noqa: F811 (a test names its fixtures)

ENCODINGS = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16 LE": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16 BE": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
}
PRINTED = '{"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "s"}\n'
SSO_CACHE = f".aws/sso/cache/{hashlib.sha1(b'https://portal.test').hexdigest()}.json"
SSO = "[default]\nsso_account_id = 1\nsso_role_name = a\nsso_region = r\nsso_start_url = https://portal.test\n"
WORKLOAD = {"AZURE_CLIENT_ID": "id", "AZURE_TENANT_ID": "tenant", "AZURE_FEDERATED_TOKEN_FILE": "{home}/token"}
AGENT = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "{stub}/agent", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "{home}/token"}
DEFAULT_LOGIN = {"GOOGLE_APPLICATION_CREDENTIALS": "{home}/login"}
FROM_FILE = json.dumps({**FEDERATION, "credential_source": {"file": "HOME/token", "format": {"type": "text"}}})

#: Maps each kind of file to a store, its variables, its files, and a word that shows in the signed request. The first
#: file is the one under test.
FILES = {
    "config": ("s3://lake", {}, {".aws/config": "[default]\n" + written("config")}, "=config/"),
    "credentials": ("s3://lake", {}, {".aws/credentials": "[default]\n" + written("file")}, "=file/"),
    "boto": ("s3://lake", {}, {".boto": "[Credentials]\n" + written("boto")}, "=boto/"),
    "EC2 tools": (
        "s3://lake",
        {"AWS_CREDENTIAL_FILE": "{home}/keys"},
        {"keys": "AWSAccessKeyId=tools\nAWSSecretKey=s\n"},
        "=tools/",
    ),
    "process": (
        "s3://lake",
        {},
        {"output": PRINTED, ".aws/config": "[default]\ncredential_process = cat HOME/output"},
        "=process/",
    ),
    "SSO": (
        "s3://lake",
        {},
        {SSO_CACHE: '{"accessToken": "login", "expiresAt": "2999-01-01T00:00:00Z"}', ".aws/config": SSO},
        "=login/",
    ),
    "web identity": ("s3://lake", WEB_IDENTITY, {"token": "identity\n"}, "pod_for_identity_at"),
    "container": ("s3://lake", AGENT, {"token": "identity\n"}, "=identity/"),
    "Azure": (AZURE, WORKLOAD, {"token": "identity\n"}, "Bearer <identity>"),
    "Google key": ("gs://lake", {"GOOGLE_SERVICE_ACCOUNT": "{home}/login"}, {"login": "GOOGLE_KEY"}, "Bearer ey"),
    "default Google key": ("gs://lake", DEFAULT_LOGIN, {"login": "GOOGLE_KEY"}, "Bearer ey"),
    "Google user": ("gs://lake", DEFAULT_LOGIN, {"login": json.dumps(PERSON)}, "Bearer <person>"),
    "workforce user": ("gs://lake", DEFAULT_LOGIN, {"login": json.dumps(WORKFORCE)}, "Bearer <person>"),
    "external account": ("gs://lake", DEFAULT_LOGIN, {"login": FROM_FILE, "token": "identity"}, "federated-identity"),
    "subject token": ("gs://lake", DEFAULT_LOGIN, {"token": "identity\n", "login": FROM_FILE}, "federated-identity"),
}


def clouds(request):
    """Simulates the token services and stores of all three clouds. Each issued token names what it was issued for."""
    form = json.loads(request.body) if request.body.startswith("{") else dict(parse_qsl(request.body))
    if secret := form.get("client_assertion") or form.get("refresh_token"):
        return 200, json.dumps({"access_token": f"<{secret}>", "expires_in": 3600})
    if request.url == "/agent":
        return keys(request.headers["Authorization"])
    if login := request.headers["x-amz-sso_bearer_token"]:
        issued = {"accessKeyId": login, "secretAccessKey": "s", "sessionToken": "t", "expiration": 32 * 10**12}
        return 200, json.dumps({"roleCredentials": issued})
    if "blob.core" in request.url:
        return 404, "<Error><Code>BlobNotFound</Code></Error>"
    return google(request) if "googleapis" in request.url else amazon(request)


@pytest.fixture(scope="module")
def google_key():
    pem = subprocess.run(["openssl", "genpkey", "-algorithm", "RSA"], check=True, capture_output=True, text=True).stdout
    return json.dumps({"type": "service_account", "private_key": pem, "private_key_id": "1", "client_email": "a@b"})


@pytest.fixture
def sign_with(serve, home, export, google_key):
    """A function that saves one kind of file through `encode`, reads a lock, and returns the signature."""

    def sign_with(kind, encode):
        url, variables, files, _ = FILES[kind]
        stub = serve(clouds)
        export(**{name: value.format(home=home, stub=stub.url) for name, value in variables.items()})
        for index, (name, text) in enumerate(files.items()):
            text = text.replace("HOME", home.as_posix()).replace("GOOGLE_KEY", google_key)
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            (home / name).write_bytes(encode(text) if index == 0 else text.encode())
        through(stub, url).lock("x").inspect()
        return stub.seen[-1].headers["Authorization"]

    return sign_with


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("kind", FILES)
def test_file_is_decoded(kind, encoding, sign_with):
    assert FILES[kind][3] in sign_with(kind, ENCODINGS[encoding])


@pytest.mark.parametrize("kind", FILES)
def test_file_past_its_limit_is_named(kind, sign_with):
    limit = 16 << 20 if kind in ["config", "credentials", "boto"] else 1 << 20
    with pytest.raises((leaselock.InvalidUrl, leaselock.MissingCredentials), match=f"{limit >> 20} MiB") as raised:
        sign_with(kind, lambda text: text.encode().ljust(limit + 1))
    assert next(iter(FILES[kind][2])).removesuffix(SSO_CACHE[-45:]) in str(raised.value)


@unix_only
@pytest.mark.parametrize("command", ["yes", "sh -c 'yes >&2'"])
def test_endless_output_of_a_credential_process_is_refused(command, serve, home):
    (home / ".aws/config").write_text(f"[default]\ncredential_process = {command}")
    with pytest.raises(leaselock.MissingCredentials, match="1 MiB"):
        through(serve(amazon)).lock("x").inspect()


def test_latin_1_outside_the_profile_does_no_harm(sign_with):
    others = "# Köln\n[profile Köln]\nregion = ö\n".encode("latin-1")
    assert "=config/" in sign_with("config", lambda text: others + text.encode())


# ------------------------------------------------------------------------------------------------------- profiles

IRELAND = "s3.eu-west-1.amazonaws.com", "eu-west-1"
VIRGINIA = "s3.us-east-1.amazonaws.com", "us-east-1"


@pytest.mark.parametrize(
    "config, variables, server",
    [
        ("region = eu-west-1 # Ireland", {}, IRELAND),
        ("region = eu-west-1\t; Ireland", {}, IRELAND),
        ('region = "eu-west-1"', {}, IRELAND),
        ("", {"AWS_REGION": "'eu-west-1'"}, IRELAND),
        ("region = us-east-2\nregion = eu-west-1", {}, IRELAND),
        ("region = eu-west-1\n[profile other]\n[default]\noutput = json", {}, IRELAND),
        ("region = fips-us-east-2", {}, ("s3-fips.us-east-2.amazonaws.com", "us-east-2")),
        ("endpoint_url = https://a.test # ours", {}, ("a.test", "us-east-1")),
        (
            "services = own # ours\n[services own]\ns3 =\n  endpoint_url = https://a.test ; b",
            {},
            ("a.test", "us-east-1"),
        ),
        ("region = eu-west-1", {"AWS_CONFIG_FILE": "${HOME}/.aws/config"}, IRELAND),
        # These must stay on the server that boto3 uses.
        ("endpoint_url = https://a.test\nignore_configured_endpoint_urls = true # off", {}, ("a.test", "us-east-1")),
        ("s3 =\n  endpoint_url = https://s3.amazonaws.com", {}, VIRGINIA),
        ("s3 =\n  endpoint_url = https://a.test", {"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"}, VIRGINIA),
    ],
)
def test_setting_with_one_meaning_is_accepted(config, variables, server, serve, home, export):
    export(**KEYS, **variables)
    (home / ".aws/config").write_text(f"[default]\n{config}")
    proxy = serve(amazon)
    through(proxy).lock("x").inspect()
    assert summary(proxy.seen[-1])[:2] == server


@pytest.mark.parametrize("url", ["https://lake.s3-eu-west-1.amazonaws.com", "https://s3-eu-west-1.amazonaws.com/lake"])
def test_older_host_of_a_region_is_accepted(url, serve, export):
    export(**KEYS)
    proxy = serve(amazon)
    through(proxy, url).lock("x").inspect()
    assert summary(proxy.seen[-1])[:2] == IRELAND


@pytest.mark.parametrize(
    "key, secret, meant",
    [
        ('"AKIA1"', '"secret-of-AKIA1"', "AKIA1"),
        ('"one"', '"secret-of-one"', "one"),
        ("'one'", "'secret-of-one' # ours", "one"),
        ('"one"', "secret-of-one", "one"),
        ("one", "secret-of-one'", None),
        ("one # ours", "secret-of-one # ours", "one"),
        ("AKIA2", "secret-of-AKIA2 # ours", "AKIA2"),
        ("Tr0ub4dor3CorrectHorse", "secret-of-Tr0ub4dor3CorrectHorse #42", None),
        ("one", "secret-of-one # part of the password", None),
    ],
)
def test_secret_loses_only_what_cannot_be_part_of_it(key, secret, meant, serve, home):
    (home / ".aws/credentials").write_text(f"[default]\naws_access_key_id = {key}\naws_secret_access_key = {secret}")
    proxy = serve(amazon)
    through(proxy).lock("x").inspect()
    signer = signer_of(proxy.seen[-1])
    assert (signer and signer["key"]) == meant


@pytest.mark.parametrize("key, secret", [("one", '"HUSH"'), ('"one', "HUSH"), ('"one"', "“HUSH”"), ("`one`", "HUSH")])
@pytest.mark.parametrize("file, title", [(".aws/credentials", "default"), (".boto", "Credentials")])
def test_quotes_that_may_be_part_of_a_key_are_named(file, title, key, secret, serve, home):
    (home / file).write_bytes(f"[{title}]\naws_access_key_id = {key}\naws_secret_access_key = {secret}".encode())
    proxy = serve(amazon)
    with pytest.raises(leaselock.MissingCredentials, match="quotes") as raised:
        through(proxy).lock("x").inspect()
    assert "HUSH" not in str(raised.value) and not proxy.seen


def test_role_may_be_quoted(serve, home):
    role = 'role_arn = "arn:aws:iam::123456789012:role/a"\nsource_profile = p\nexternal_id = "ours"'
    (home / ".aws/config").write_text(f"[default]\n{role}\n[profile p]\n{written('p')}")
    proxy = serve(amazon)
    through(proxy).lock("x").inspect()
    form = dict(parse_qsl(proxy.seen[0].body))
    assert (form["RoleArn"], form["ExternalId"]) == ("arn:aws:iam::123456789012:role/a", "ours")


def test_role_may_have_comments_and_fips_without_a_region(serve, home):
    role = f"{ROLE}a # ours\nsource_profile = p # keys\nuse_fips_endpoint = true"
    (home / ".aws/config").write_text(f"[default]\n{role}\n[profile p]\n{written('p # mine')}")
    proxy = serve(lambda request: amazon(request) if request.method == "GET" else token_service(request))
    through(proxy).lock("x").inspect()
    assert key_of(proxy.seen[-1]) == "ASIA_a_for_p_at_sts_fips_us_east_1_amazonaws_com"


def test_endpoint_of_the_cli_plugin_is_refused_unless_the_url_names_a_server(serve, home, export):
    export(**KEYS)
    (home / ".aws/config").write_text("[default]\ns3 =\n  endpoint_url = https://a.test")
    proxy = serve(amazon)
    with pytest.raises(leaselock.UnfitStore, match="a.test.*amazonaws.com"):
        through(proxy)
    through(proxy, "https://lake.s3.eu-west-1.amazonaws.com").lock("x").inspect()


# ------------------------------------------------------------------------------------------------------- CA files

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the system verifies certificates")
AUTHORITIES = """
    make() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"; }
    for it in ours other; do make -subj /CN=$it -keyout $it.key -out $it.pem; done
    make -subj /CN=store -keyout store.key -out store.pem -CA ours.pem -CAkey ours.key \
        -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1
"""


@pytest.fixture
def private_store(serve, home, export):
    """A function that reads a lock from a server whose CA is in `ours.pem`. The system only trusts `other.pem`."""
    subprocess.run(["sh", "-ec", AUTHORITIES], cwd=home, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(home / "store.pem", home / "store.key")
    server = serve(lambda request: ABSENT if request.method == "GET" else token_service(request))
    accept = server.get_request

    def accept_with_tls():
        connection, address = accept()
        return context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False), address

    server.get_request = accept_with_tls
    export(**KEYS, AWS_ENDPOINT_URL=server.url.replace("http", "https"))
    export(SSL_CERT_FILE=home / "other.pem", SSL_CERT_DIR="", REQUESTS_CA_BUNDLE="")
    return lambda **options: leaselock.open("s3://lake", **options).lock("x").inspect()


CA_FORMS = {
    **{name: lambda ours, other, encode=encode: encode(ours) for name, encode in ENCODINGS.items()},
    "marked and appended": lambda ours, other: f"{other}\ufeff{ours}".encode(),
    "joined without a newline": lambda ours, other: (other.strip() + ours).encode(),
    "indented": lambda ours, other: ("  " + ours.replace("\n", "\n  ")).encode(),
    "DER": lambda ours, other: ssl.PEM_cert_to_DER_cert(ours),
    "Latin-1 comment": lambda ours, other: f"# Köln\n{ours}".encode("latin-1"),
}


@linux_only
@pytest.mark.parametrize("form", CA_FORMS)
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_ca_file_is_read_in_every_form(variable, form, private_store, home, export):
    file = home / "roots/ca"
    file.parent.mkdir()
    file.write_bytes(CA_FORMS[form]((home / "ours.pem").read_text(), (home / "other.pem").read_text()))
    export(**{variable: file.parent if variable == "SSL_CERT_DIR" else file})
    private_store()


@linux_only
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"])
def test_path_of_a_ca_file_may_end_in_a_carriage_return(variable, private_store, home, export):
    export(**{variable: f"{home}/ours.pem\r"})
    private_store()


@linux_only
def test_ca_bundle_of_a_profile_applies_to_sts_too(private_store, home):
    role = f"{ROLE}a\nsource_profile = p\nca_bundle = ~/ours.pem # private"
    (home / ".aws/config").write_text(f"[profile role]\n{role}\n[profile p]\n{written('p')}")
    private_store(aws_profile="role")


@linux_only
@pytest.mark.parametrize("bundle", ["other.pem", "missing.pem"])
def test_ca_bundle_does_not_replace_the_roots_of_the_system(bundle, private_store, home, export):
    export(SSL_CERT_FILE=home / "ours.pem", AWS_CA_BUNDLE=home / bundle)
    private_store()


@linux_only
@pytest.mark.parametrize("allow_http", [False, True])
@pytest.mark.parametrize("file", ["missing.pem", "ours.key", "/dev/zero"])
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "AWS_CA_BUNDLE"])
def test_ca_file_without_a_certificate_is_named(variable, file, allow_http, private_store, home, export):
    export(**{variable: home / file})
    with pytest.raises(leaselock.InvalidUrl, match=f"{file}.*{variable}"):
        private_store(allow_http=allow_http)
