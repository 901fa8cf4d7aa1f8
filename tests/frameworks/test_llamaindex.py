"""LlamaIndex's first tutorial for Milvus. The language model only repeats its prompt."""

from typing import Any

from birds import FACTS, TEXTS, WORDS, vector
from llama_index.core import Document, MockEmbedding, StorageContext, VectorStoreIndex
from llama_index.core.llms import MockLLM
from llama_index.core.vector_stores import FilterCondition, FilterOperator, MetadataFilter, MetadataFilters
from llama_index.vector_stores.milvus import MilvusVectorStore


class LlamaIndexWords(MockEmbedding):  # type: ignore[misc]
    def _get_text_embedding(self, text: str) -> list[float]:
        return vector(text)

    def _get_query_embedding(self, query: str) -> list[float]:
        return vector(query)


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
