"""Runs the MinIO and Azurite section of docs/tasks/testing.md, replacing only the addresses and names."""

import re
import subprocess
import sys
import uuid
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from conftest import PATIENCE, unix_only, url_on

# check.sh copies `docs` next to the tests.
DOCS = next(folder / "docs" for folder in Path(__file__).resolve().parents if (folder / "docs").is_dir())
PAGE = (DOCS / "tasks/testing.md").read_text(encoding="utf-8")
[TEST] = re.findall(r"test_testing_page.py -->\n```\w+\n(.*?)```", PAGE, re.S)


@unix_only
@pytest.mark.parametrize("server", ["minio", "azurite"])
def test_page_leads_from_a_running_server_to_a_passing_test(server, tmp_path):
    setup = (DOCS / f"recipes/{server}-for-tests.sh").read_text(encoding="utf-8")
    options = dict(parse_qsl(urlsplit(url_on(server, tmp_path)).query))
    endpoint = options.get("aws_endpoint") or options["azure_storage_endpoint"]
    setup = re.sub(r"127\.0\.0\.1:\d+", urlsplit(endpoint).netloc, setup)
    setup = re.sub(r"(AWS_\w+)=minioadmin", lambda found: f"{found[1]}={options[found[1].lower()]}", setup)
    setup = setup.replace("/tests", f"/tests-{uuid.uuid4().hex}")
    (tmp_path / "test_page.py").write_text(TEST)

    command = ["bash", "-ec", f'{setup}"$0" -m pytest -q test_page.py', sys.executable]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)

    assert result.returncode == 0 and "1 passed" in result.stdout, result.stdout + result.stderr
