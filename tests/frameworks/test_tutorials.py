"""The first tutorials of LangChain and LlamaIndex, against three nodes of Roost and simulated Milvus nodes.

No model is used: a text's vector counts a few words in it, and the language model repeats its prompt.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import pytest
from langchain_core import documents, embeddings
from langchain_milvus import Milvus
from llama_index.core import Document, MockEmbedding, StorageContext, VectorStoreIndex
from llama_index.core.llms import MockLLM
from llama_index.core.vector_stores import FilterCondition, FilterOperator, MetadataFilter, MetadataFilters
from llama_index.vector_stores.milvus import MilvusVectorStore
from local_cluster import LocalCluster

WORDS = ("sings", "garden", "fish", "river")
TEXTS = {
    "robin": "The robin sings in the garden",
    "wren's": "The wren sings and sings",
    "heron": "The heron takes fish from the river",
    "dipper": "The dipper sings by the river",
}
FACTS: dict[str, dict[str, Any]] = {
    "robin": {"source": "tweet", "year": 2020, "weight": 0.02, "tags": ["red", "small"]},
    "wren's": {"source": "tweet", "year": 2021, "weight": 0.01, "tags": ["small"]},
    "heron": {"source": "news", "year": 2022, "weight": 1.5, "tags": []},
    "dipper": {"source": "website", "year": 2023, "weight": 0.06, "tags": ["wet"]},
}


def vector(text: str) -> list[float]:
    return [float(text.split().count(word)) for word in WORDS]


class LangChainWords(embeddings.Embeddings):  # type: ignore[misc]
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [vector(text) for text in texts]

    def embed_query(self, text: str) -> list[float]:
        return vector(text)


class LlamaIndexWords(MockEmbedding):  # type: ignore[misc]
    def _get_text_embedding(self, text: str) -> list[float]:
        return vector(text)

    def _get_query_embedding(self, query: str) -> list[float]:
        return vector(query)


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = LocalCluster(tmp_path_factory.mktemp("frameworks"))
    try:
        cluster.command("up")
        cluster.wait_for_apply_version()
        cluster.command("milvus", "--simulated")
        yield cluster.uri(1)
    finally:
        cluster.command("down", "--wipe")


def pages() -> list[documents.Document]:
    """LangChain creates a field for each metadata key, and cannot infer the type of a list."""
    facts = {name: {key: value for key, value in FACTS[name].items() if key != "tags"} for name in TEXTS}
    return [documents.Document(page_content=text, metadata=facts[name]) for name, text in TEXTS.items()]


def keys(found: Iterable[documents.Document]) -> list[str]:
    return [page.metadata["pk"] for page in found]


@pytest.mark.parametrize("dynamic", [False, True], ids=["declared", "dynamic"])
def test_langchain_with_its_own_ids(uri: str, dynamic: bool) -> None:
    index = {"index_type": "FLAT", "metric_type": "L2"}
    store = Milvus(
        LangChainWords(), connection_args={"uri": uri}, index_params=index, enable_dynamic_field=dynamic, drop_old=True
    )
    assert store.add_documents(pages(), ids=list(TEXTS)) == list(TEXTS)
    assert keys(store.similarity_search("fish river", k=2)) == ["heron", "dipper"]
    assert keys(store.similarity_search("sings garden", expr='source == "tweet"')) == ["robin", "wren's"]
    either = "source like 'web%' or weight > 1.2"
    scored = store.similarity_search_with_score("fish river", expr=either)
    assert [(page.page_content, score) for page, score in scored] == [(TEXTS["heron"], 0.0), (TEXTS["dipper"], 2.0)]
    assert keys(store.as_retriever(search_kwargs={"k": 1}).invoke("garden")) == ["robin"]
    diverse = store.as_retriever(search_type="mmr", search_kwargs={"k": 2, "lambda_mult": 0.1})
    assert keys(diverse.invoke("sings")) == ["wren's", "heron"]

    store.upsert(["robin"], [documents.Document(page_content="fish fish", metadata=pages()[0].metadata)])
    assert [page.page_content for page in store.similarity_search("fish fish", expr="year == 2020")] == ["fish fish"]
    assert store.delete(ids=["wren's"]) and store.delete(expr="source not in ['tweet', 'news']")
    assert store.get_pks("year > 0") == ["heron", "robin"]


def test_langchain_from_documents(uri: str) -> None:
    store = Milvus.from_documents(pages(), LangChainWords(), collection_name="pages", connection_args={"uri": uri})
    assert [page.page_content for page in store.similarity_search("garden", k=1)] == [TEXTS["robin"]]


def test_llamaindex(uri: str) -> None:
    store = MilvusVectorStore(uri=uri, dim=len(WORDS), overwrite=True)
    index = VectorStoreIndex.from_documents(
        [Document(id_=name, text=text, metadata=FACTS[name]) for name, text in TEXTS.items()],
        storage_context=StorageContext.from_defaults(vector_store=store),
        embed_model=LlamaIndexWords(embed_dim=len(WORDS)),
    )
    answer = index.as_query_engine(llm=MockLLM(), similarity_top_k=1).query("Who takes fish ?")
    assert TEXTS["heron"] in str(answer) and TEXTS["robin"] not in str(answer)

    def found(*tests: tuple[str, FilterOperator, Any], condition: FilterCondition = FilterCondition.AND) -> set[str]:
        parts = [MetadataFilter(key=key, operator=operator, value=value) for key, operator, value in tests]
        filters = MetadataFilters(filters=parts, condition=condition)
        retriever = index.as_retriever(similarity_top_k=10, filters=filters)
        return {hit.node.ref_doc_id for hit in retriever.retrieve("sings")}

    tweets, heavy = ("source", FilterOperator.EQ, "tweet"), ("weight", FilterOperator.GT, 1.2)
    assert found(tweets, ("year", FilterOperator.NE, 2020)) == {"wren's"}
    assert found(tweets, heavy, condition=FilterCondition.OR) == {"robin", "wren's", "heron"}
    assert found(("source", FilterOperator.NIN, ["tweet", "news"])) == {"dipper"}
    assert found(("source", FilterOperator.TEXT_MATCH, "web")) == {"dipper"}
    assert found(("tags", FilterOperator.CONTAINS, "small")) == {"robin", "wren's"}
    assert found(("tags", FilterOperator.ANY, ["red", "wet"])) == {"robin", "dipper"}
    assert found(("tags", FilterOperator.ALL, ["red", "small"])) == {"robin"}
    assert found(("tags", FilterOperator.IS_EMPTY, None)) == {"heron"}

    index.delete_ref_doc("wren's")
    index.insert(Document(id_="finch", text="The finch sings"))
    (heron,) = store.get_nodes(filters=MetadataFilters(filters=[MetadataFilter(key="year", value=2022)]))
    store.delete_nodes([heron.node_id])
    assert found() == {"robin", "dipper", "finch"}
