"""Runs Milvus' tests/python_client under Roost, and repeats what fails or is slow under Milvus' own coordinators."""
