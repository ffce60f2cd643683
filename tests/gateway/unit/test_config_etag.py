"""Parsing of If-Match in requests that change the configuration."""

import falcon
import falcon.testing
import pytest

from fastcore_services.gateway.control.config import _expected_version


@pytest.mark.parametrize("tag", ["²", "9" * 5000], ids=["superscript", "long"])
def test_digits_that_are_not_a_version_fail_the_precondition(tag: str) -> None:
    with pytest.raises(falcon.HTTPPreconditionFailed):
        _expected_version(falcon.testing.create_req(headers={"If-Match": f'"{tag}"'}))
