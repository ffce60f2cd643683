"""pyproject.toml and constraints.txt are consistent."""

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.support.installation import PYPROJECT, find_distributions
from tests.support.processes import ROOT

EXTRAS = PYPROJECT["project"]["optional-dependencies"]
BASE = [*PYPROJECT["build-system"]["requires"], *PYPROJECT["project"]["dependencies"]]
WITH_ADVISORIES = {"cryptography", "h11", "h2", "protobuf", "pyjwt", "python-dotenv", "tqdm"}
"""The core dependencies whose earlier releases have published security advisories."""


def read_constraints() -> dict[str, str]:
    lines = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    return {canonicalize_name(name): version for name, version in (line.split("==") for line in lines)}


def test_extra_named_all_is_the_union_of_the_feature_extras() -> None:
    features = EXTRAS.keys() - {"all", "analytics", "test", "test-full", "dist", "docs", "bench"}
    assert set(EXTRAS["all"]) == {requirement for name in features for requirement in EXTRAS[name]}


def test_each_requirement_is_pinned_to_a_version_that_it_allows() -> None:
    pinned = read_constraints()
    for requirement in map(Requirement, [*BASE, *(text for extra in EXTRAS.values() for text in extra)]):
        assert pinned[canonicalize_name(requirement.name)] in requirement.specifier, requirement


def test_dependencies_with_advisories_allow_no_release_before_the_pinned_one() -> None:
    pinned = read_constraints()
    floors = {}
    for requirement in map(Requirement, BASE):
        [floor] = [each.version for each in requirement.specifier if each.operator == ">="]
        floors[canonicalize_name(requirement.name)] = Version(floor)
    assert [name for name in sorted(WITH_ADVISORIES) if floors[name] < Version(pinned[name])] == []


def test_indirect_core_dependencies_are_pinned() -> None:
    assert not find_distributions(BASE).keys() - read_constraints().keys()
