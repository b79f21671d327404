"""Translating the options of s3fs, deltalake, polars, PyIceberg and obstore."""

import json
import re
from datetime import timedelta
from pathlib import Path
from urllib.parse import parse_qsl

import pytest

import leaselock
from conftest import url_on
from leaselock._storage_options import normalised

S3, GOOGLE, AZURE = "s3://locks", "gs://locks", "az://locks"
VIRTUAL = "aws_virtual_hosted_style_request"
KEY = {"type": "service_account", "private_key": "hush"}


@pytest.mark.parametrize(
    "url, theirs, ours",
    [
        (S3, {"username": "a", "password": "b"}, {"aws_access_key_id": "a", "aws_secret_access_key": "b"}),
        (S3, {"client_kwargs": {"verify": False}}, {"allow_invalid_certificates": "true"}),
        (S3, {"client_kwargs": {"verify": True}}, {}),
        (S3, {"config_kwargs": {"s3": {"addressing_style": "virtual"}}}, {VIRTUAL: "true"}),
        (S3, {"config_kwargs": {"read_timeout": 2.5}}, {"read_timeout": "2.5s"}),
        (S3, {"config_kwargs": {"proxies": {"http": "http://p", "https": "http://p"}}}, {"proxy_url": "http://p"}),
        (
            S3,
            {"s3_additional_kwargs": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": b"\xff"}},
            {"aws_server_side_encryption": "sse-c", "aws_sse_customer_key_base64": "/w=="},
        ),
        (S3, {"AWS_S3_ADDRESSING_STYLE": "path"}, {VIRTUAL: "false"}),
        (S3, {"s3.path-style-access": "True"}, {VIRTUAL: "false"}),
        (S3, {"s3.request-timeout": "60.0"}, {"read_timeout": "60.0s"}),
        (S3, {"timeout": timedelta(minutes=1)}, {"timeout": "60.0s"}),
        (S3, {"s3.access-key-id": "a", "client.access-key-id": "b"}, {"access_key_id": "a"}),
        (S3, {"s3.region": "a", "adls.token": "b", "gcs.oauth2.token": "c"}, {"region": "a"}),
        (S3, {"root_certificate": b"PEM"}, {"proxy_ca_certificate": "PEM"}),
        (GOOGLE, {"token": "ya29.a-b_c"}, {"google_bearer_token": "ya29.a-b_c"}),
        (GOOGLE, {"token": "key.json"}, {"google_application_credentials": "key.json"}),
        (GOOGLE, {"token": Path("key")}, {"google_application_credentials": "key"}),
        (GOOGLE, {"token": KEY}, {"google_service_account_key": json.dumps(KEY)}),
        (GOOGLE, {"token": "google_default", "project": "p"}, {}),
        (GOOGLE, {"endpoint_url": "https://a"}, {"google_base_url": "https://a"}),
        (GOOGLE, {"gcs.project-id": "p", "gcs.requester-pays": "False", "gcs.oauth2.token-expires-at": "1"}, {}),
        (S3, {"key": "a", "username": "a"}, {"aws_access_key_id": "a"}),
        (S3, {"key": "a", "aws_access_key_id": "b"}, {"aws_access_key_id": "b"}),
        (AZURE, {"sas_token": "sig=a"}, {"sas_token": "sig=a"}),
        (AZURE, {"adls.sas-token": "sig=a"}, {"sas_token": "sig=a"}),
        (AZURE, {"adls.account-host": "a.example"}, {"azure_storage_endpoint": "https://a.example"}),
        (
            AZURE,
            {"adls.account-name": "a", "adls.blob-storage-authority": ".blob.example"},
            {"account_name": "a", "azure_storage_endpoint": "https://a.blob.example"},
        ),
    ],
)
def test_option_with_one_meaning_is_translated(url, theirs, ours):
    assert normalised(url, theirs) == ours


@pytest.mark.parametrize(
    "url, options, name, advice",
    [
        (S3, {"session": object()}, "session", "credential_provider"),
        (S3, {"s3.signer": "hush"}, "s3.signer", "credential_provider"),
        (S3, {"s3.signer.uri": "hush"}, "s3.signer.uri", "credential_provider"),
        (S3, {"client_kwargs": {"verify": "/hush.pem"}}, "verify", "AWS_CA_BUNDLE"),
        (S3, {"config_kwargs": {"signature_version": "s3"}}, "signature_version", "version 4"),
        (S3, {"config_kwargs": {"proxies": {"http": "hush", "https": "b"}}}, "proxies", "proxy_url"),
        (S3, {"config_kwargs": {"proxies": {"https": "http://hush"}}}, "proxies", "proxy_url"),
        (S3, {"config_kwargs": {"proxies": {}}}, "proxies", "proxy_url"),
        (S3, {"config_kwargs": {"proxies": {"http": None, "https": None}}}, "proxies", "proxy_url"),
        (S3, {"config_kwargs": {"proxies": {"http": "", "https": ""}}}, "proxies", "proxy_url"),
        (GOOGLE, {"token": "hush-key"}, "token", "google_bearer_token"),
        (GOOGLE, {"token": "$hush"}, "token", "google_bearer_token"),
        (S3, {"default_headers": {"x-account": b"hush"}}, "default_headers", "account"),
        (S3, {"uri": "https://catalog", "token": "hush", "s3.region": "a"}, "uri", "catalog"),
        (S3, {"AWS_IAM_ROLE_ARN": "a", "key": "a", "secret": "hush"}, "AWS_IAM_ROLE_ARN", "profile"),
        (GOOGLE, {"token": "cloud"}, "token", "default credentials"),
        (GOOGLE, {"token": {"type": "authorized_user", "refresh_token": "hush"}}, "token", "credential_provider"),
        (AZURE, {"adls.credential": "hush"}, "adls.credential", "credential_provider"),
        (AZURE, {"adls.sas-token.a.example": "hush"}, "adls.sas-token.a.example", "adls.account-name"),
        (AZURE, {"adls.dfs-storage-authority": "a"}, "adls.dfs-storage-authority", "blob-storage-authority"),
    ],
)
def test_option_that_may_choose_the_server_or_the_identity_is_not_dropped(url, options, name, advice):
    with pytest.raises(leaselock.InvalidUrl, match=f"option {re.escape(name)} .*{advice}") as error:
        leaselock.open(url, storage_options=options)
    assert "hush" not in str(error.value)


@pytest.mark.parametrize(
    "url, options",
    [
        (S3, {"key": "a", "username": "hush"}),
        (S3, {"secret_access_key": "a", "password": "hush"}),
        (S3, {"client_kwargs": {"region_name": "a"}, "config_kwargs": {"region_name": "hush"}}),
        (AZURE, {"adls.account-name": "a", "adls.account-host": "hush", "adls.blob-storage-authority": ".example"}),
    ],
)
@pytest.mark.parametrize("order", [list, reversed])
def test_aliases_that_disagree_are_refused(url, options, order):
    with pytest.raises(leaselock.InvalidUrl, match="contradict") as error:
        normalised(url, dict(order(options.items())))
    assert "hush" not in str(error.value)


@pytest.mark.parametrize(
    "tuning",
    [
        {"version_aware": True, "config_kwargs": {"signature_version": "s3v4", "retries": {"max_attempts": 9}}},
        {"py-io-impl": "pyiceberg.io.fsspec.FsspecFileIO", "s3.connect-timeout": "60", "s3.resolve-region": "false"},
        {"max_retries": "3", "backoff_config.base": "2", "DELTA_DYNAMO_TABLE_NAME": "log"},
        {"file_cache_ttl": 5, "retry_timeout_ms": 100},
    ],
    ids=["s3fs", "PyIceberg", "deltalake", "polars"],
)
def test_tuning_of_another_library_is_accepted(tmp_path, tuning):
    with leaselock.open(url_on("ministack", tmp_path), storage_options=tuning).lock("x") as guard:
        assert guard.is_held


def test_properties_of_pyiceberg_for_azurite_lead_to_the_same_lock(tmp_path):
    whole_url = url_on("azurite", tmp_path)
    url, _, query = whole_url.partition("?")
    given = dict(parse_qsl(query))
    properties = {f"adls.account-{name}": given[f"azure_storage_account_{name}"] for name in ["name", "key"]}
    for api in ["blob", "dfs"]:
        properties[f"adls.{api}-storage-authority"] = given["azure_storage_endpoint"].split("/")[2]
        properties[f"adls.{api}-storage-scheme"] = "http"
    with leaselock.open(url, storage_options=properties).lock("x"):
        assert leaselock.open(whole_url).lock("x").locked()
