"""Whether an ACL file protects the default user, which decides the admission of a node."""

import pytest

from fastcore_services.kv.cluster.protections import DEFAULT_USER, list_protections


@pytest.mark.parametrize(
    ("users", "is_protected"),
    [
        (b"user app on >pw", False),
        (b"user default on nopass ~* +@all", False),
        (b"user default off >pw on NOPASS", False),
        (b"user default off nopass", True),
        (b"user default on nopass >pw", True),
        (b"user default on nopass reset", True),
    ],
)
def test_default_user_is_protected_only_if_it_is_disabled_or_needs_a_password(users: bytes, is_protected: bool) -> None:
    assert (DEFAULT_USER in list_protections(False, users)) == is_protected
