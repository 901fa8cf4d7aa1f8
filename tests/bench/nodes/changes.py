"""Times a mix of DDL operations, until the last of them is usable."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc
from pymilvus.grpc_gen import milvus_pb2 as milvus
from pymilvus.grpc_gen import schema_pb2 as schema
from rows import Collection, columns, pairs

# One for each of the 16 clients. A single collection could not hold all the fields.
COLLECTIONS = 16


class ChangingCollection(Collection):
    """A collection that gets a new field, an index on it, a partition, an alias and a grant in turn."""

    def prepare(self) -> None:
        self._create(shards=1)
        self._made = 0
        self._fields: list[str] = []
        self._partition = ""
        self._alias = self._name

    def change(self, role: str) -> None:
        kinds: list[Callable[[str], None]] = [
            self._add_field,
            self._add_index,
            self._add_partition,
            self._add_alias,
            lambda name: self._grant(role, name),
        ]
        kinds[self._made % len(kinds)](f"{self._name}_{self._made}")
        self._made += 1

    def use(self) -> None:
        """Inserts a row with all fields into the newest partition, by the newest alias."""
        added = [schema.FieldData(field_name=name, type=schema.Int64, valid_data=[True]) for name in self._fields]
        for column in added:
            column.scalars.long_data.data.append(1)
        where = {"collection_name": self._alias, "partition_name": self._partition}
        self._send("Insert", milvus.InsertRequest(fields_data=columns(range(1), 8) + added, num_rows=1, **where))

    def create_role(self, role: str) -> None:
        self._send("CreateRole", milvus.CreateRoleRequest(entity={"name": role}))

    def _add_field(self, name: str) -> None:
        field = schema.FieldSchema(name=name, data_type=schema.Int64, nullable=True)
        self._call("AddCollectionField", schema=field.SerializeToString())
        self._fields.append(name)

    def _add_index(self, name: str) -> None:
        parameters = pairs(index_type="INVERTED")
        self._call("CreateIndex", field_name=self._fields[-1], index_name=name, extra_params=parameters)

    def _add_partition(self, name: str) -> None:
        self._call("CreatePartition", partition_name=name)
        self._partition = name

    def _add_alias(self, name: str) -> None:
        self._call("CreateAlias", alias=name)
        self._alias = name

    def _grant(self, role: str, name: str) -> None:
        grant = {"role": {"name": role}, "object": {"name": "Collection"}, "object_name": name, "db_name": "default"}
        grantor = {"user": {"name": "root"}, "privilege": {"name": "Query"}}
        self._send("OperatePrivilege", milvus.OperatePrivilegeRequest(entity=grant | {"grantor": grantor}))


def time_changes(channel: grpc.Channel, clients: int, count: int) -> float:
    """Returns the seconds from the first change until each collection accepts a row that needs its latest changes."""
    role = f"of_{clients}"
    collections = [ChangingCollection(channel, f"{role}_{number}") for number in range(COLLECTIONS)]
    collections[0].create_role(role)

    def work(client: int) -> None:
        for number in range(client, count, clients):
            collections[number % COLLECTIONS].change(role)

    with ThreadPoolExecutor(COLLECTIONS) as threads:
        list(threads.map(ChangingCollection.prepare, collections))
        began = time.monotonic()
        list(threads.map(work, range(clients)))
        list(threads.map(ChangingCollection.use, collections))
        return time.monotonic() - began
