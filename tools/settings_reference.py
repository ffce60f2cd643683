"""Generates the settings reference in the documentation from the pydantic models.

`python -m tools.settings_reference FILE` replaces the text between the two markers in FILE.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from fastcore_services.gateway.config.model import Gateway
from fastcore_services.kv.config import Kv
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.tasks.config import Tasks

BEGIN = "<!-- written by `python -m tools.settings_reference`: begin -->"
END = "<!-- end -->"

MODELS: dict[str, type[BaseModel]] = {"gateway": Gateway, "tasks": Tasks, "realtime": Realtime, "kv": Kv}
"""The settings model of each service. The key is also the service's directory under docs/."""


def reference(model: type[BaseModel]) -> str:
    """Return one Markdown table per section of `model`, with each key's type, default and description."""
    schema = model.model_json_schema(mode="serialization")
    out = []
    for title, section in _sections(schema).items():
        out += [f"### {title}", "", "| key | value | default | meaning |", "|---|---|---|---|"]
        required = section.get("required", ())
        for key, info in section["properties"].items():
            default = "required" if key in required and "default" not in info else _default(info)
            meaning = " ".join(info.get("description", "").split()).replace("|", "\\|")
            out.append(f"| `{key}` | {_describe_type(info)} | {default} | {meaning} |")
        out.append("")
    return "\n".join(out).rstrip() + "\n"


def _sections(schema: dict[str, Any]) -> dict[str, Any]:
    """Return each section's schema by title, in the order in which the sections are first referenced, breadth first."""
    definitions = schema.get("$defs", {})
    sections = {"Top level": schema}
    pending = [schema]
    while pending:
        for name in _references(pending.pop(0).get("properties", {})):
            if name in definitions and name not in sections:
                sections[name] = definitions[name]
                pending.append(definitions[name])
    return sections


def _references(node: Any) -> Iterator[str]:
    if isinstance(node, dict):
        if "$ref" in node:
            yield node["$ref"].rpartition("/")[2]
        for value in node.values():
            yield from _references(value)
    elif isinstance(node, list):
        for value in node:
            yield from _references(value)


def _describe_type(info: dict[str, Any]) -> str:
    if "$ref" in info:
        name = info["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if "anyOf" in info:
        return " or ".join(_describe_type(option) for option in info["anyOf"] if option.get("type") != "null")
    if "enum" in info:
        return ", ".join(f"`{choice}`" for choice in info["enum"])
    if info.get("type") == "array":
        return f"list of {_describe_type(info['items'])}"
    if info.get("type") == "object":
        values = info.get("additionalProperties")
        return f"mapping of name to {_describe_type(values)}" if isinstance(values, dict) else "mapping"
    if info.get("format") == "password":
        return "secret"
    if info.get("title") in ("duration", "size", "address", "network"):
        return str(info["title"]) + _bounds(info)
    if "const" in info:
        return f"`{json.dumps(info['const'])}`"
    if "type" not in info:
        return "anything"
    kind = str(info["type"])
    return {"boolean": "true or false", "integer": "number"}.get(kind, kind) + _bounds(info)


def _bounds(info: dict[str, Any]) -> str:
    low = info.get("minimum")
    high = info.get("maximum")
    if low is not None and high is not None:
        return f", {low} to {high}"
    return f", at least {low}" if low is not None else f", at most {high}" if high is not None else ""


def _default(info: dict[str, Any]) -> str:
    if "default" not in info:
        return ""
    default = info["default"]
    if default is None:
        return "none"
    if isinstance(default, dict):
        return "" if default else "empty"
    return f"`{json.dumps(default)}`" if default != [] else "empty"


def replaced(text: str, table: str) -> str:
    """Return the Markdown `text` with its generated settings reference replaced by `table`.

    Raises ValueError if the marker at the start or end of the generated part is missing.
    """
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(
            f"cannot insert the settings reference: the Markdown file must contain the markers {BEGIN} and {END}"
        )
    return f"{before}{BEGIN}\n\n{table}\n{END}{after}"


if __name__ == "__main__":
    document = Path(sys.argv[1])
    document.write_text(replaced(document.read_text(), reference(MODELS[document.resolve().parent.name])))
