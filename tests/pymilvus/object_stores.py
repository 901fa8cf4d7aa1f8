"""Object stores on loopback: moto serves S3, and Azurite serves Azure's Blob Storage. Both check static keys."""

import base64
import hmac
import json
import os
import re
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote, urlencode

from local_cluster import CHECKOUT

PAGE = 10  # files in one page of a listing; the usual thousands would take a minute to write
PATIENCE_SECONDS = 120


def place(variable: str) -> Path:
    """Returns a path that scripts/lib/places.sh defines."""
    script = f'source scripts/lib/places.sh && printf %s "${variable}"'
    return Path(subprocess.check_output(["bash", "-c", script], cwd=CHECKOUT, text=True))


def element(name: str, xml: str) -> str:
    return xml.partition(f"<{name}>")[2].partition(f"</{name}>")[0]


class ObjectStore(ABC):
    """A server that keeps its files in memory."""

    provider: str  # object_storage.cloud_provider
    key_id: str
    key: str
    wrong_key_error: str

    def __init__(self, home: Path) -> None:
        self.home = home
        self.address = ""

    @abstractmethod
    def command(self) -> tuple[list[str | Path], dict[str, str]]:
        """Returns the server's command line and environment. The server chooses its port, and prints it."""

    @abstractmethod
    def create(self, bucket: str) -> None: ...

    @abstractmethod
    def request(self, method: str, path: str, body: str = "", **query: str) -> tuple[int, str]:
        """Makes an authorized request about a bucket or a file. Returns the status and the body."""

    @abstractmethod
    def first_page(self, bucket: str) -> list[str]: ...

    @contextmanager
    def running(self) -> Iterator[None]:
        (command, environment), log = self.command(), self.home / "log"
        # The user's own credentials and proxies must not reach the server.
        environment |= {"PATH": os.environ["PATH"], "HOME": str(self.home)}
        with log.open("w") as output:
            server = subprocess.Popen(command, cwd=self.home, env=environment, stdout=output, stderr=output)
        try:
            deadline = time.monotonic() + PATIENCE_SECONDS
            while not (listening := re.search(r"http://(127\.0\.0\.1:\d+)\s", log.read_text())):
                assert server.poll() is None and time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            self.address = listening[1]
            yield
        finally:
            server.kill()
            server.wait()

    def send(self, method: str, target: str, body: str, headers: dict[str, str]) -> tuple[int, str]:
        with closing(HTTPConnection(self.address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, target, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 300 or (method, response.status) == ("HEAD", 404), (target, response.status, text)
        return response.status, text

    def existing(self, bucket: str, files: set[str]) -> set[str]:
        return {file for file in files if self.request("HEAD", f"{bucket}/{file}")[0] == 200}


class Moto(ObjectStore):
    provider = "aws"
    wrong_key_error = "SignatureDoesNotMatch"

    def command(self) -> tuple[list[str | Path], dict[str, str]]:
        environment = {"MOTO_S3_DEFAULT_MAX_KEYS": str(PAGE), "AWS_EC2_METADATA_DISABLED": "true"}
        return [place("ROOST_TOOLS_VENV") / "bin/moto_server", "--host", "127.0.0.1", "--port", "0"], environment

    def create(self, bucket: str) -> None:
        """Also creates a user with a new key."""
        self.request("PUT", bucket)
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
        self.manage(Action="CreateUser", UserName=bucket)
        self.manage(Action="PutUserPolicy", UserName=bucket, PolicyName="all", PolicyDocument=json.dumps(policy))
        created = self.manage(Action="CreateAccessKey", UserName=bucket)
        self.key_id, self.key = element("AccessKeyId", created), element("SecretAccessKey", created)

    def manage(self, **form: str) -> str:
        return self.unsigned("iam", "POST", "/", urlencode(form), "application/x-www-form-urlencoded")[1]

    def request(self, method: str, path: str, body: str = "", **query: str) -> tuple[int, str]:
        return self.unsigned("s3", method, f"/{quote(path)}?{urlencode(query)}", body, "text/plain")

    def unsigned(self, service: str, method: str, target: str, body: str, content: str) -> tuple[int, str]:
        """Uses moto's switch for test fixtures, so that only Roost's requests need signatures."""
        scope = f"AWS4-HMAC-SHA256 Credential=tests/20250101/us-east-1/{service}/aws4_request, Signature=none"
        self.send("POST", "/moto-api/reset-auth", "inf", {})
        try:
            return self.send(method, target, body, {"Authorization": scope, "Content-Type": content})
        finally:
            self.send("POST", "/moto-api/reset-auth", "0", {})

    def first_page(self, bucket: str) -> list[str]:
        return re.findall("<Key>(.*?)</Key>", self.request("GET", bucket, **{"list-type": "2"})[1])


class Azurite(ObjectStore):
    provider = "azure"
    key_id = "roosttests"
    key = base64.b64encode(b"a key for tests only").decode()
    wrong_key_error = "AuthorizationFailure"

    def command(self) -> tuple[list[str | Path], dict[str, str]]:
        blob = place("ROOST_AZURITE") / "node_modules/azurite/dist/src/blob"
        # Azurite has no option for the size of pages.
        pages, constants = self.home / "pages.js", json.dumps(str(blob / "utils/constants.js"))
        pages.write_text(f"require({constants}).DEFAULT_LIST_BLOBS_MAX_RESULTS = {PAGE};")
        options = ["--disableTelemetry", "--inMemoryPersistence", "--blobHost", "127.0.0.1", "--blobPort", "0"]
        environment = {"AZURITE_ACCOUNTS": f"{self.key_id}:{self.key}", "APPLICATION_INSIGHTS_NO_STATSBEAT": "true"}
        return ["node", "--require", pages, blob / "main.js", *options], environment

    def create(self, bucket: str) -> None:
        self.request("PUT", bucket, restype="container")

    def request(self, method: str, path: str, body: str = "", **query: str) -> tuple[int, str]:
        # A shared access signature of the account: permissions, service, resource types, expiry and version.
        grant = {"sp": "rwlc", "ss": "b", "srt": "sco", "se": "2100-01-01T00:00:00Z", "sv": "2019-12-12"}
        signed = "{account}\n{sp}\n{ss}\n{srt}\n\n{se}\n\n\n{sv}\n".format(account=self.key_id, **grant)
        grant["sig"] = base64.b64encode(hmac.digest(base64.b64decode(self.key), signed.encode(), "sha256")).decode()
        headers = {"x-ms-blob-type": "BlockBlob"} if body else {}
        return self.send(method, f"/{self.key_id}/{quote(path)}?{urlencode(query | grant)}", body, headers)

    def first_page(self, bucket: str) -> list[str]:
        return re.findall("<Name>(.*?)</Name>", self.request("GET", bucket, restype="container", comp="list")[1])
