"""LangChain's first tutorial for Milvus."""

from collections.abc import Iterable

import pytest
from birds import FACTS, TEXTS, vector
from langchain_core import documents, embeddings
from langchain_milvus import Milvus


class LangChainWords(embeddings.Embeddings):  # type: ignore[misc]
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [vector(text) for text in texts]

    def embed_query(self, text: str) -> list[float]:
        return vector(text)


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
