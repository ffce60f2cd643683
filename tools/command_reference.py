"""Generates the list of commands in the compatibility page from the server's command table.

`python -m tools.command_reference FILE` replaces the text between the two markers in FILE.
"""

import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from fastcore._internal.kvserver import command_docs
from fastcore.resp import Reader

BEGIN = "<!-- written by `python -m tools.command_reference`: begin -->"
END = "<!-- end -->"
UNSUPPORTED = " is not supported: "
"""Part of the summary of a command that only returns an error. The reason follows."""


def _describe(name: str, doc: dict[str, Any]) -> str:
    subcommands = sorted(full.partition("|")[2].upper() for full in doc.get("subcommands", ()))
    listed = ", ".join(f"`{subcommand}`" for subcommand in subcommands if subcommand != "HELP")
    return f"`{name.upper()}`" + (f" ({listed})" if listed else "")


def reference() -> str:
    """Return Markdown tables of the supported commands by group, and of the unsupported ones by reason."""
    reader = Reader(encoding="utf-8")
    reader.feed(command_docs())
    groups = defaultdict[str, list[str]](list)
    reasons = defaultdict[str, list[str]](list)
    for name, doc in sorted(reader.gets().items()):
        if reason := doc["summary"].partition(UNSUPPORTED)[2]:
            reasons[reason].append(f"`{name.upper()}`")
        else:
            groups["additional" if doc["since"] == "fastcore" else doc["group"]].append(_describe(name, doc))
    lines = ["| group | supported commands |", "|---|---|"]
    lines += [f"| {group} | {', '.join(names)} |" for group, names in sorted(groups.items())]
    lines += ["", "| not supported | reason or alternative |", "|---|---|"]
    lines += [f"| {', '.join(names)} | {reason[0].upper()}{reason[1:]}. |" for reason, names in reasons.items()]
    return "\n".join(lines)


def updated(text: str) -> str:
    """Return the Markdown `text` with a current list of commands. Raises ValueError if a marker is missing."""
    start = text.index(BEGIN) + len(BEGIN)
    return f"{text[:start]}\n\n{reference()}\n\n{text[text.index(END, start) :]}"


if __name__ == "__main__":
    document = Path(sys.argv[1])
    document.write_text(updated(document.read_text()))
