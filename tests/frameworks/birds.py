"""The texts of both tutorials. No model is needed, because a text's vector counts a few words in it."""

from typing import Any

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
