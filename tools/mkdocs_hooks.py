"""Adds pages to the site that are not files in docs/: the generated reference, and Markdown from elsewhere in the tree.

Links in the sources are relative to the repository, so that they also work in an editor or a code browser.
"""

import argparse
import os
import re
from collections.abc import Iterator
from pathlib import Path

from mkdocs.structure.files import File

from fastcore_services.cli.main import parser

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
EXTERNAL_PAGES = {
    "index.md": ROOT / "README.md",
    "contributing.md": ROOT / "CONTRIBUTING.md",
    "changelog.md": ROOT / "CHANGELOG.md",
    "security.md": ROOT / "SECURITY.md",
    "kv/raft.md": ROOT / "cext/raft/README.md",
    **{f"{file.parent.name}/protocol.md": file for file in ROOT.glob("src/apps/fastcore_services/*/PROTOCOL.md")},
}


def on_files(files, config):
    pages = {name: source.read_text() for name, source in EXTERNAL_PAGES.items()}
    pages["reference/commands.md"] = "\n".join(["# Commands\n", *describe_commands(parser())])
    for module in config.extra["api_modules"]:
        pages[f"reference/{module}.md"] = f"# {module}\n\n::: {module}\n"
    for name, content in pages.items():
        files.append(File.generated(config, name, content=content))
    return files


def on_config(config):
    modules = [f"reference/{module}.md" for module in config.extra["api_modules"]]
    config.nav.append({"Reference": ["reference/commands.md", {"Python API": modules}]})


def on_page_markdown(markdown, page, config, files):
    """Point links at the site's pages. A link to source code becomes plain text, because the site has no source."""
    location = DOCS / page.file.src_uri
    source = EXTERNAL_PAGES.get(page.file.src_uri, location)
    locations = {file: DOCS / name for name, file in EXTERNAL_PAGES.items()}

    def rewrite(link: re.Match[str]) -> str:
        target = (source.parent / link["path"]).resolve()
        if not target.exists():
            return link[0]  # MkDocs reports it, unless it is code that only resembles a link.
        target = locations.get(target, target)
        if not target.is_relative_to(DOCS):
            return link["text"]
        return f"[{link['text']}]({os.path.relpath(target, location.parent)}{link['anchor']})"

    return re.sub(r"\[(?P<text>[^][]*)\]\((?P<path>[\w./-]+)(?P<anchor>#[\w-]+|)\)", rewrite, markdown)


def describe_commands(command: argparse.ArgumentParser) -> Iterator[str]:
    """Yield a section with the `--help` output of `command` and of each of its subcommands."""
    yield f"## {command.prog}\n\n```text\n{command.format_help()}```\n"
    for action in command._actions:
        if isinstance(action, argparse._SubParsersAction):
            for subcommand in action.choices.values():
                yield from describe_commands(subcommand)
