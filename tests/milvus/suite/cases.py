"""The cases of the suite: which of them can run here, how, and in which order."""

import re
from dataclasses import dataclass
from itertools import groupby

# These rules look at a function's name, which begins with its file and class.
OF_COORDINATORS = re.compile(
    r"collection|partition|alias|database|alter|add_field|index|load|release|rbac|resource_?group|utility"
    r"|snapshot|file_resource|compact|force_merge|optimize|drop_field|add_function|ttl|bulk_insert|flush|text_lob",
    re.IGNORECASE,
)
# These cases count or remove objects that other cases created. Also, most cases end by dropping all roles.
NEEDS_SOLITUDE = re.compile(r"rbac|role|user|privilege|resource_?group|database|_db|flush_all|list_coll", re.IGNORECASE)
# These rules match a function's source code.
FOREIGN_ENDPOINT = re.compile(r"endpoint\W+https?://(?!localhost|127\.)", re.IGNORECASE)
KUBERNETES = re.compile(r"k8s|kubernetes|MilvusOperator|_pods\(")

USUAL_QUERY_NODES = 2
# The suite expects this number for the cases with the tag MultiQueryNodes.
MANY_QUERY_NODES = 8
# A batch sets up its test class once. Larger batches would leave the other jobs idle at the end.
BATCH_CASES = 12


@dataclass(frozen=True)
class Function:
    name: str
    labels: list[str]  # the parameters of each case, as pytest shows them
    tags: list[str]
    fixtures: list[str]
    source: str

    def lacks(self) -> str | None:
        """Returns the external dependency that the function needs."""
        if any("endpoint" in fixture for fixture in self.fixtures) or FOREIGN_ENDPOINT.search(self.source):
            return "a server of models"
        return "Kubernetes" if KUBERNETES.search(self.source) else None

    def cases(self) -> list[Case]:
        many = "MultiQueryNodes" in self.tags
        alone = many or "RBAC" in self.tags or bool(NEEDS_SOLITUDE.search(self.name))
        query_nodes = MANY_QUERY_NODES if many else USUAL_QUERY_NODES
        return [Case(self.name, number, label, alone, query_nodes) for number, label in enumerate(self.labels)]


@dataclass(frozen=True)
class Case:
    function: str
    number: int
    label: str = ""
    alone: bool = False
    query_nodes: int = USUAL_QUERY_NODES

    @property
    def key(self) -> str:
        """Identifies the case across runs. The label cannot, because some parameters are random."""
        return f"{self.function}#{self.number}"

    @property
    def group(self) -> str:
        return self.function.rpartition("::")[0]

    def __str__(self) -> str:
        return f"{self.key} {self.label[:100]}".rstrip()


def in_order(cases: list[Case]) -> list[Case]:
    """Sorts each function's first case before all other cases. In both groups, coordinator tests come first."""
    return sorted(cases, key=lambda case: (case.number > 0, not OF_COORDINATORS.search(case.function)))


def batches(cases: list[Case]) -> list[list[Case]]:
    """Groups adjacent cases of the same class into batches."""
    groups = [list(group) for _, group in groupby(cases, lambda case: case.group)]
    return [group[start : start + BATCH_CASES] for group in groups for start in range(0, len(group), BATCH_CASES)]
