"""Keeps the list of `make test-refusals` in step with the code, without the cost of running it."""

import re

import pytest

from tests.refusals import catalog
from tests.support.processes import ROOT

CHECKS = catalog.load()


@pytest.mark.parametrize("file", sorted({check.file for check in CHECKS}))
def test_each_listed_check_is_found_in_its_file(file: str) -> None:
    source = (ROOT / file).read_text()
    own = [check for check in CHECKS if check.file == file]
    switched = catalog.with_switches(source, own)
    assert all(check.id in switched for check in own)
    if file.endswith(".py"):
        compile(switched, file, "exec")


def test_each_listed_check_has_its_own_id_and_names_existing_tests() -> None:
    assert len({check.id for check in CHECKS}) == len(CHECKS)
    c_tests = {path.stem for path in ROOT.glob("cext/test/**/test_*.c")}
    for check in CHECKS:
        assert check.tests, check.id
        for test in set(check.tests) - c_tests:
            file, *names = test.split("::")
            source = (ROOT / file).read_text()
            assert all(re.search(rf"(def|class) {name}\b", source) for name in names), check.id
