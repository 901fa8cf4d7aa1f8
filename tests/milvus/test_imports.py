"""A retried bulk import with one idempotency key runs once, also through proxies that drop the header."""

import io
import json

import pytest
import servers
import table
from deployment import PROXY_URI, UnderRoost
from processes import eventually
from pymilvus import MilvusClient
from table import NAME

pytestmark = pytest.mark.real_nodes

ROWS = 300
FILE = "imports/retried.json"
KEY = "run-7"


def test_a_retried_import_runs_once(cluster: UnderRoost, client: MilvusClient) -> None:
    table.create(client, shards=2)
    content = json.dumps([table.row(key) for key in range(ROWS)]).encode()
    servers.store().put_object(servers.BUCKET, FILE, io.BytesIO(content), len(content))

    def submit() -> str:
        body = {"collectionName": NAME, "files": [[FILE]]}
        _, answer = table.rest(cluster.uri, "/v2/vectordb/jobs/import/create", body, idempotency_key=KEY)
        assert answer["code"] == 0, answer
        return str(answer["data"]["jobId"])

    def is_completed() -> bool:
        return bool(table.rest_data(cluster.uri, "jobs/import/describe", jobId=job)["state"] == "Completed")

    job = submit()
    assert submit() == job
    eventually("the import ends", is_completed)
    cluster.roost.command("ctl", "--yes", "leader", "transfer")
    assert submit() == job
    at_proxy = table.rest_data(PROXY_URI, "jobs/import/create", files=[[FILE]], options={"idempotency_key": KEY})
    assert str(at_proxy["jobId"]) == job
    table.load(client)
    assert table.count(client) == ROWS
