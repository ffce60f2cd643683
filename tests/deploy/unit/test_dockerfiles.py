"""The images default to the versions with which the tests run."""

import re

from tests.support.processes import ROOT

EXAMPLE = ROOT / "deploy/compose/example"


def test_images_default_to_the_python_of_the_tests() -> None:
    version = (ROOT / ".python-version").read_text().strip()
    servers = (ROOT / "Dockerfile").read_text()
    assert re.findall(r"^ARG PYTHON=(.*)", servers, re.MULTILINE) == [version]
    assert set(re.findall(r"^FROM python:(.*?)-", servers, re.MULTILINE)) == {"${PYTHON}"}
    assert re.findall(r"^FROM python:(.*?)-", (EXAMPLE / "Dockerfile").read_text(), re.MULTILINE) == [version]


def test_example_pins_the_versions_of_the_constraints() -> None:
    constraints = (ROOT / "constraints.txt").read_text().splitlines()
    without_extras = re.sub(r"\[\w+\]", "", (EXAMPLE / "requirements.txt").read_text())
    assert set(without_extras.splitlines()) <= set(constraints)
