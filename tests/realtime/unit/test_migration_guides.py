"""The migration guides match the settings and the Django guide. `test_docs.py` validates their YAML examples."""

import json
import re

from fastcore_services.realtime.config.settings import Realtime
from tests.realtime.support.centrifugo_differences import DIFFERENCES
from tests.support.processes import ROOT

DOCS = ROOT / "docs/realtime"


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", (DOCS / page).read_text(), re.DOTALL | re.MULTILINE)


def test_centrifugo_tables_name_only_existing_settings() -> None:
    schema = Realtime.model_json_schema()
    sections = {"Realtime": schema, **schema["$defs"]}

    def exists(section: str, path: str) -> bool:
        name, _, rest = path.partition(".")
        setting = sections[section].get("properties", {}).get(name)
        if setting is None or not rest:
            return setting is not None
        return any(exists(inner, rest) for inner in re.findall(r"#/\$defs/(\w+)", json.dumps(setting)))

    tables = (DOCS / "migrate-centrifugo.md").read_text().partition("## Unsupported")[0]
    rows = re.findall(r"^\| (`.*?) \|(.*?)\|(.*)\|$", tables, re.MULTILINE)
    cells = [theirs if "names are the same" in notes else ours for theirs, ours, notes in rows]
    paths = re.findall(r"`([\w.]+)`", " ".join(cells))
    assert len(paths) > 50
    roots = ("Realtime", "ChannelOptions", "Webhook")
    assert [path for path in paths if not any(exists(root, path) for root in roots)] == []


def test_centrifugo_guide_lists_each_difference_that_the_comparison_accepts() -> None:
    guide = " ".join((DOCS / "migrate-centrifugo.md").read_text().split())
    phrases = {difference.phrase for differences in DIFFERENCES.values() for difference in differences}
    assert [phrase for phrase in phrases if phrase not in guide] == []


def test_centrifugo_example_is_valid_json() -> None:
    (example,) = blocks("migrate-centrifugo.md", "json")
    assert json.loads(example)


def test_converted_channels_code_is_taken_from_the_tested_django_guide() -> None:
    guide = [line.strip() for line in (DOCS / "django.md").read_text().splitlines()]
    excerpts = blocks("migrate-channels.md", "(?:python|js)")
    assert len(excerpts) == 4
    for excerpt in excerpts:
        remaining = iter(guide)
        for line in map(str.strip, excerpt.splitlines()):
            assert line == "..." or line in remaining, line
