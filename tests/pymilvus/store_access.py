"""How the leader reaches its object store, against a mock of the store and of the identity services.

`test_store_access.py` runs this file. The mock checks the key and the region that a request names, not its signature.
"""

import json
import os
import re
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from waiting import wait_for

PATIENCE_SECONDS = 60
ADDRESSES = {"client": "127.0.0.1:19530", "internal": "127.0.0.1:22125", "peer": "127.0.0.1:23125"}
TEMPORARY_KEY = {"AccessKeyId": "temporary", "SecretAccessKey": "s", "Token": "t", "Expiration": "2100-01-01T00:00:00Z"}


class Cloud(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.address}"
        self.key_id = "minioadmin"
        self.region = "us-east-1"
        self.tells_region = True
        self.listed: list[str] = []  # the prefixes of the accepted listings


class Handler(BaseHTTPRequestHandler):
    server: Cloud

    def answer(self) -> tuple[int, str]:
        url, authorization = urlsplit(self.path), self.headers.get("Authorization", "")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if url.path == "/pod" and authorization == "pod-token":
            return 200, json.dumps(TEMPORARY_KEY)
        if url.path == "/tenant/oauth2/v2.0/token" and "client_assertion=pod-token" in body:
            return 200, json.dumps({"access_token": "of-azure", "expires_in": 3600})
        if url.path == "/exchange" and "subject_token=pod-token" in body:
            return 200, json.dumps({"access_token": "of-google", "expires_in": 3600})
        query = parse_qs(url.query, keep_blank_values=True)
        if "prefix" in query and authorization == "Bearer of-google":
            self.server.listed += query["prefix"]
            return 200, "<ListBucketResult></ListBucketResult>"
        if query.get("comp") == ["list"] and authorization.startswith(("Bearer of-azure", "SharedKey connected:")):
            self.server.listed += query["prefix"]
            return 200, "<EnumerationResults><Blobs></Blobs></EnumerationResults>"
        return self.answer_as_s3(authorization, query)

    def answer_as_s3(self, authorization: str, query: dict[str, list[str]]) -> tuple[int, str]:
        cloud = self.server
        signed = re.search(r"Credential=(\w+)/\d+/([\w-]+)/", authorization)
        if not signed or signed[1] != cloud.key_id:
            return 403, "<Error><Code>InvalidAccessKeyId</Code></Error>"
        if "location" in query and cloud.tells_region:
            return 200, f"<LocationConstraint>{cloud.region}</LocationConstraint>"
        if "location" in query or signed[2] != cloud.region:
            return 400, "<Error><Code>AuthorizationHeaderMalformed</Code></Error>"
        if self.command == "PUT":
            return 200, ""
        if "prefix" not in query:
            return 404, "<Error><Code>NoSuchKey</Code></Error>"
        cloud.listed += query["prefix"]
        return 200, "<ListBucketResult></ListBucketResult>"

    def respond(self) -> None:
        status, text = self.answer()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST = do_PUT = respond  # noqa: N815 (the names of the library)


@pytest.fixture
def cloud() -> Iterator[Cloud]:
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run test_store_access.py instead"
    with Cloud() as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def token(tmp_path: Path) -> str:
    (tmp_path / "token").write_text("pod-token")
    return str(tmp_path / "token")


@contextmanager
def roost(home: Path, cloud: Cloud, environment: dict[str, str], **storage: object) -> Iterator[None]:
    config = {
        "node": {"id": 1, "data_dir": str(home / "data")},
        "listen": ADDRESSES,
        "cluster": {"initial_members": [{"id": 1, **ADDRESSES}]},
        "storage": {"ballast_bytes": 0, "min_free_bytes": 16 << 20},
        "object_storage": {"address": cloud.address, "iam_endpoint": cloud.url, **storage},
    }
    (home / "roost.yaml").write_text(json.dumps(config))
    # If a test's credentials are not found, the fallback to the machine's identity also goes to the mock.
    environment = environment | {"IDENTITY_ENDPOINT": cloud.url}
    environment |= {"GCE_METADATA_HOST": cloud.address, "GCE_METADATA_IP": cloud.address}
    node = subprocess.Popen([os.environ["ROOSTD"], "--config", "roost.yaml"], cwd=home, env=environment)
    try:
        yield
    finally:
        node.kill()
        node.wait()


def ctl(*arguments: str) -> subprocess.CompletedProcess[str]:
    options = ["--endpoint", ADDRESSES["internal"], "--timeout", f"{PATIENCE_SECONDS}s", "--yes"]
    return subprocess.run([os.environ["ROOSTCTL"], *options, *arguments], capture_output=True, text=True)


def health() -> str:
    """Returns the line about DataCoord."""
    return next((line for line in ctl("health").stdout.splitlines() if "datacoord" in line), "")


def test_the_store_tells_its_region_and_is_listed_from_the_top(tmp_path: Path, cloud: Cloud) -> None:
    cloud.region = "eu-west-3"
    with roost(tmp_path, cloud, {"AWS_REGION": "ap-south-1"}, root_path=""):
        wait_for(lambda: cloud.listed, health)
    assert set(cloud.listed) == {"roost_clusters/"}


def test_region_and_key_come_from_the_environment(tmp_path: Path, cloud: Cloud) -> None:
    cloud.region, cloud.tells_region, cloud.key_id = "eu-west-3", False, "exported"
    environment = {"AWS_REGION": "eu-west-3", "AWS_ACCESS_KEY_ID": "exported", "AWS_SECRET_ACCESS_KEY": "a secret"}
    with roost(tmp_path, cloud, environment, iam=True, root_path="/./tenant/"):
        wait_for(lambda: cloud.listed, health)
    assert set(cloud.listed) == {"tenant/roost_clusters/"}


def test_a_pod_has_an_identity_of_aws(tmp_path: Path, cloud: Cloud, token: str) -> None:
    cloud.key_id = "temporary"
    environment = {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{cloud.url}/pod",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token,
    }
    with roost(tmp_path, cloud, environment, iam=True):
        wait_for(lambda: cloud.listed, health)


def test_a_web_identity_comes_before_that_of_the_machine(tmp_path: Path, cloud: Cloud, token: str) -> None:
    # STS needs TLS, so the test sees only that it is called.
    with socket.create_server(("127.0.0.1", 0)) as sts:
        sts.settimeout(PATIENCE_SECONDS)
        environment = {
            "AWS_WEB_IDENTITY_TOKEN_FILE": token,
            "AWS_ROLE_ARN": "arn:aws:iam::1:role/roost",
            "AWS_ENDPOINT_URL_STS": f"https://127.0.0.1:{sts.getsockname()[1]}",
        }
        with roost(tmp_path, cloud, environment, iam=True):
            sts.accept()[0].close()


def test_a_store_without_tls_needs_no_cas(tmp_path: Path, cloud: Cloud) -> None:
    (tmp_path / "none").mkdir()
    (tmp_path / "none.pem").touch()
    cloud.key_id = "exported"
    environment = {"SSL_CERT_FILE": str(tmp_path / "none.pem"), "SSL_CERT_DIR": str(tmp_path / "none")}
    environment |= {"AWS_ACCESS_KEY_ID": "exported", "AWS_SECRET_ACCESS_KEY": "a secret"}
    with roost(tmp_path, cloud, environment, iam=True):
        wait_for(lambda: cloud.listed, health)


def test_a_pod_has_an_identity_of_azure(tmp_path: Path, cloud: Cloud, token: str) -> None:
    environment = {
        "AZURE_AUTHORITY_HOST": f"{cloud.url}/",
        "AZURE_TENANT_ID": "tenant",
        "AZURE_CLIENT_ID": "client",
        "AZURE_FEDERATED_TOKEN_FILE": token,
    }
    with roost(tmp_path, cloud, environment, iam=True, cloud_provider="Azure"):
        wait_for(lambda: cloud.listed, health)


@pytest.mark.parametrize("variable", ["GOOGLE_APPLICATION_CREDENTIALS", "HOME"])
def test_a_pod_has_an_external_account_of_google(tmp_path: Path, cloud: Cloud, token: str, variable: str) -> None:
    account = {
        "type": "external_account",
        "audience": "pool",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{cloud.url}/exchange",
        "credential_source": {"file": token},
    }
    file = tmp_path / ".config/gcloud/application_default_credentials.json"
    file.parent.mkdir(parents=True)
    file.write_text(json.dumps(account))
    environment = {variable: str(tmp_path if variable == "HOME" else file)}
    with roost(tmp_path, cloud, environment, iam=True, cloud_provider="gcpnative"):
        wait_for(lambda: cloud.listed, health)


def test_a_connection_string_names_the_account_of_azure(tmp_path: Path, cloud: Cloud) -> None:
    connection = f"AccountName=connected;AccountKey=YSBrZXk=;BlobEndpoint={cloud.url}/connected"
    with roost(tmp_path, cloud, {"AZURE_STORAGE_CONNECTION_STRING": connection}, cloud_provider="azure"):
        wait_for(lambda: cloud.listed, health)


def test_health_shows_a_refusing_store_and_a_failed_run_until_they_are_repaired(tmp_path: Path, cloud: Cloud) -> None:
    cloud.key_id = "another"
    with roost(tmp_path, cloud, {}):
        wait_for(lambda: "InvalidAccessKeyId" in health(), health)
        assert re.search("Degraded.*the object store cannot be listed", health())
        wait_for(lambda: ctl("gc", "run").returncode == 0, health)
        wait_for(lambda: "garbage collection has failed" in health(), health)
        cloud.key_id = "minioadmin"
        wait_for(lambda: "cannot be listed" not in health(), health)
        assert "Degraded" in health()
        assert ctl("gc", "run", "--wait").returncode == 0
        assert "Healthy" in health()
