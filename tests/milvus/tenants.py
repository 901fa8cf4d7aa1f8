"""The user workload of the migration tests, and the results that it expects under either coordinator."""

import io
import json
from collections.abc import Iterable
from typing import Any, Protocol

import books
import pytest
import servers
import table
from books import create_index
from life import WAITING, compact
from processes import eventually
from pymilvus import DataType, MilvusClient, MilvusException
from table import rest, rest_data
from traffic import FAILURES

SHOP = "shop"
ALIAS = "library"
CLERK = "clerk:a password"
GUEST = "guest:another password"
# Each of the four segments is large enough for indexes.
FIRST_BOOKS = 5000
SEGMENT_NOT_FOUND = 600


class Cluster(Protocol):
    @property
    def uri(self) -> str: ...

    @property
    def root(self) -> str: ...

    def client(self, token: str = ..., database: str = ...) -> MilvusClient: ...


class Tenants:
    """The clerk reads and writes `books` by its alias. The guest only queries `rows`, in another database."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.books: set[int] = set()
        self.rows: set[int] = set()
        self.partitions = ["_default"]
        self._next_key = 0
        self._imported = range(0)
        self.connect()

    def connect(self) -> None:
        self.root = self.cluster.client()

    def shop(self) -> MilvusClient:
        return self.cluster.client(database=SHOP)

    def settle_in(self) -> None:
        self.root.create_collection(books.NAME, schema=books.schema(), num_shards=2, num_partitions=2, **WAITING)
        self.root.create_alias(books.NAME, ALIAS, **WAITING)
        for index in books.INDEXES:
            create_index(self.root, books.NAME, **index)
        self.root.create_database(SHOP, {"database.max.collections": "50"}, **WAITING)
        table.create(self.shop())
        table.load(self.shop())
        self.add_partition("first")
        self.root.create_privilege_group("writing", **WAITING)
        self.root.add_privileges_to_group("writing", ["Insert", "Delete"], **WAITING)
        self.add_user(CLERK, "default", books.NAME, "CollectionReadOnly", "writing")
        self.add_user(GUEST, SHOP, table.NAME, "Query")
        self.insert_books(FIRST_BOOKS)
        self.flush()
        self.root.load_collection(books.NAME, **WAITING)

    def add_user(self, token: str, database: str, collection: str, *privileges: str) -> None:
        user, password = token.split(":")
        self.root.create_user(user, password, **WAITING)
        self.root.create_role(f"{user}s", **WAITING)
        self.root.grant_role(user, f"{user}s", **WAITING)
        for privilege in privileges:
            self.root.grant_privilege_v2(f"{user}s", privilege, collection, database, **WAITING)

    def add_partition(self, name: str) -> None:
        self.shop().create_partition(table.NAME, name, **WAITING)
        self.partitions.append(name)

    def add_field(self, name: str) -> None:
        self.shop().add_collection_field(table.NAME, name, DataType.INT64, nullable=True, **WAITING)

    def new_keys(self, count: int) -> range:
        self._next_key += count
        return range(self._next_key - count, self._next_key)

    def insert_books(self, count: int) -> None:
        keys = self.new_keys(count)
        self.cluster.client(CLERK).insert(ALIAS, [books.book(key) for key in keys], **WAITING)
        self.books.update(keys)

    def write(self) -> None:
        """Inserts into both collections, and deletes both old and recent rows."""
        self.insert_books(200)
        deleted = sorted(self.books)[::37]
        self.cluster.client(CLERK).delete(ALIAS, deleted, **WAITING)
        self.books.difference_update(deleted)
        shop = self.shop()
        keys = self.new_keys(50)
        shop.insert(table.NAME, [table.row(key) for key in keys], partition_name=self.partitions[-1], **WAITING)
        self.rows.update(keys)
        deleted = sorted(self.rows)[::7]
        shop.delete(table.NAME, deleted, **WAITING)
        self.rows.difference_update(deleted)

    def flush(self) -> None:
        self.root.flush(books.NAME, **WAITING)
        self.wait_for_indexes()

    def wait_for_indexes(self) -> None:
        """A compaction leaves out segments that are not sorted and indexed."""

        def are_ready() -> bool:
            is_sorted = all(segment.is_sorted for segment in self.segments() if segment.level_name != "L0")
            return is_sorted and not self.root.describe_index(books.NAME, "dense", **WAITING)["pending_index_rows"]

        eventually("all segments are sorted and indexed", are_ready)

    def segments(self) -> list[Any]:
        return segments(self.root, books.NAME)

    def compact(self) -> set[str]:
        """Returns the insert binlogs of the segments that a merge has replaced."""
        replaced = insert_logs(self.merge())
        assert replaced, "the compaction has merged nothing"
        return replaced

    def merge(self) -> set[int]:
        """Merges the segments of `books`, with their deletes. Returns those that were replaced."""
        self.flush()
        before = {segment.segment_id for segment in self.segments()}

        def are_deletes_compacted() -> bool:
            compact(self.root, books.NAME, is_l0=True)
            return all(segment.level_name != "L0" for segment in self.segments())

        eventually("the deletes are compacted", are_deletes_compacted)
        compact(self.root, books.NAME)
        self.wait_for_indexes()
        return before - {segment.segment_id for segment in self.segments()}

    def begin_import(self) -> str:
        keys = self.new_keys(300)
        content = json.dumps([books.book(key) for key in keys]).encode()
        file = f"imports/{keys.start}.json"
        servers.store().put_object(servers.BUCKET, file, io.BytesIO(content), len(content))
        self._imported = keys
        cluster = self.cluster
        job = rest_data(cluster.uri, "jobs/import/create", cluster.root, collectionName=books.NAME, files=[[file]])
        return str(job["jobId"])

    def finish_import(self, job: str) -> None:
        def is_completed() -> bool:
            described = rest_data(self.cluster.uri, "jobs/import/describe", self.cluster.root, jobId=job)
            assert described["state"] != "Failed", described
            return bool(described["state"] == "Completed")

        eventually("the import ends", is_completed)
        self.root.refresh_load(books.NAME, **WAITING)
        self.books.update(self._imported)

    def wait_until_loaded(self) -> None:
        """Waits without sending a new load request."""

        def is_served() -> bool:
            try:
                books.filter_rows(self.root)
                table.count(self.shop())
            except FAILURES:
                return False
            return True

        eventually("both collections are served", is_served)

    def load_again(self) -> None:
        """Makes the nodes read all files."""
        for client, collection in ((self.root, books.NAME), (self.shop(), table.NAME)):
            client.release_collection(collection, **WAITING)
            client.load_collection(collection, **WAITING)

    def assert_rows(self) -> None:
        clerk = self.cluster.client(CLERK)
        assert books.filter_rows(clerk) == books.expected_filter(self.books)
        assert books.search(clerk) == books.expected_search(self.books)
        assert {row["id"] for row in clerk.query(ALIAS, "id >= 0", ["id"], **books.STRONG)} == self.books
        guest = self.cluster.client(GUEST, SHOP)
        assert set(table.versions(guest)) == self.rows
        assert table.count(guest) == len(self.rows)

    def assert_denials(self) -> None:
        with pytest.raises(FAILURES, match="permission deny"):
            self.cluster.client(GUEST, SHOP).delete(table.NAME, [0], **WAITING)
        with pytest.raises(FAILURES, match="permission deny"):
            table.count(self.cluster.client(CLERK, SHOP))
        assert rest(self.cluster.uri, "/v2/vectordb/collections/list", {}, "clerk:a wrong password")[0] == 401

    def catalogue(self) -> dict[str, Any]:
        """Returns all the metadata that only DDL can change."""
        root = self.root
        users = {user: sorted(root.describe_user(user, **WAITING)["roles"]) for user in root.list_users(**WAITING)}
        roles = {role: root.describe_role(role, **WAITING)["privileges"] for role in root.list_roles(**WAITING)}
        groups = root.list_privilege_groups(**WAITING)
        return {
            "databases": {name: self._database(name) for name in root.list_databases(**WAITING)},
            "users": users,
            "roles": {role: sorted(sorted(grant.items()) for grant in grants) for role, grants in roles.items()},
            "groups": {group["privilege_group"]: sorted(group["privileges"]) for group in groups},
        }

    def _database(self, name: str) -> dict[str, Any]:
        client = self.cluster.client(database=name)
        collections = {collection: described(client, collection) for collection in client.list_collections(**WAITING)}
        return {"properties": client.describe_database(name, **WAITING), "collections": collections}


def described(client: MilvusClient, name: str) -> dict[str, Any]:
    progress = {"state", "total_rows", "indexed_rows", "pending_index_rows"}
    indexes = {index: client.describe_index(name, index, **WAITING) for index in client.list_indexes(name, **WAITING)}
    return dict(client.describe_collection(name, **WAITING)) | {
        "aliases": sorted(client.list_aliases(name, **WAITING)["aliases"]),
        "partitions": sorted(client.list_partitions(name, **WAITING)),
        "indexes": {index: {key: of[key] for key in of.keys() - progress} for index, of in indexes.items()},
    }


def segments(client: MilvusClient, collection: str) -> list[Any]:
    """Milvus' proxy fails if a segment is replaced between its two calls."""
    while True:
        try:
            return list(client.list_persistent_segments(collection, **WAITING))
        except MilvusException as error:
            if error.code != SEGMENT_NOT_FOUND:
                raise


def insert_logs(ids: Iterable[int]) -> set[str]:
    wanted = {str(segment) for segment in ids}
    return {file for file in servers.files("files/insert_log/") if file.split("/")[4] in wanted}
