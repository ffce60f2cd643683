"""Calls the endpoints of the KV store's key browser."""

import json
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS


def call(node: KvProcess, path: str, headers: dict[str, str] | None = None, **body: Any) -> tuple[int, Any]:
    """Return the status and the body of the response to a POST request."""
    sent = {"Content-Type": "application/json", **({"Authorization": f"Bearer {node.token}"} if node.token else {})}
    with closing(HTTPConnection("127.0.0.1", node.control, timeout=SECONDS)) as connection:
        connection.request("POST", path, json.dumps(body), sent | (headers or {}))
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def read_pages(node: KvProcess, path: str, **body: Any) -> list[Any]:
    """Follow the cursor to the end, and return all pages."""
    pages = []
    cursor = ""
    while cursor is not None:
        status, page = call(node, path, cursor=cursor, **body)
        assert status == 200, page
        pages.append(page)
        cursor = page["cursor"]
    return pages


def scan(node: KvProcess, **body: Any) -> list[str]:
    """Return the sorted names of all keys that match, with any duplicates."""
    return sorted(info["key"] for page in read_pages(node, "/keys/scan", **body) for info in page["keys"])


def read_rows(node: KvProcess, key: str, **body: Any) -> list[list[str]]:
    """Return the texts of all rows of a key's value."""
    pages = read_pages(node, "/keys/value", key=key, **body)
    return [[cell["text"] for cell in row] for page in pages for row in page["rows"]]
