"""An error about a malformed secret says where it came from, and doesn't quote it."""

import base64
import json
import traceback

import pytest

import leaselock

MARKER = b"hushmarker"


def test_google_key_without_line_breaks_is_not_quoted():
    pem = f"-----BEGIN PRIVATE KEY-----\\n{MARKER.decode()}\\n-----END PRIVATE KEY-----\\n"
    key = json.dumps({"type": "service_account", "private_key": pem, "private_key_id": "1", "client_email": "a@b"})

    with pytest.raises(leaselock.InvalidUrl, match="google_service_account_key") as raised:
        leaselock.open("gs://b?google_base_url=https://127.0.0.1:9", google_service_account_key=key)

    shown = repr(raised.value) + "".join(traceback.format_exception(raised.type, raised.value, None))
    in_base64 = [base64.b64encode(MARKER[start:][:6]).decode() for start in range(3)]
    for form in [MARKER.decode(), ", ".join(map(str, MARKER)), MARKER.hex(), *in_base64]:
        assert form not in shown
