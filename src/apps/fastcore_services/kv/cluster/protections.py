"""Compares the access control in the settings of a cluster's nodes.

Each node checks its clients against its own `password` and `acl_file`, so the least protected node decides who can read
the keys. A new node therefore needs every protection that a running member has. Members may differ, with a warning,
because settings are changed by a rolling restart. Users that were made by commands need no comparison: they are part of
the replicated data.
"""

from collections.abc import Collection, Iterable

PASSWORD = "password"  # noqa: S105  # The name of a setting.
ACL_FILE = "acl_file"
DEFAULT_USER = "default_user"
"""A client cannot act as the default user without a password."""
DESCRIPTIONS = {
    PASSWORD: "`password`",
    ACL_FILE: "`acl_file`",
    DEFAULT_USER: "an ACL rule that disables the default user or gives it a password",
}
"""The protections by the names under which nodes exchange them, in the order in which they are reported."""
REFUSAL = "cannot join with less access control than the cluster has"


def list_protections(has_password: bool, users: bytes | None) -> tuple[str, ...]:
    """Return the protections of a node. `users` is the contents of its ACL file, or None if it has none."""
    protections = []
    if has_password:
        protections.append(PASSWORD)
    if users is not None:
        protections.append(ACL_FILE)
    if has_password or _locks_default_user(users or b""):
        protections.append(DEFAULT_USER)
    return tuple(protections)


def _locks_default_user(users: bytes) -> bool:
    """Return whether an ACL file keeps clients from being the default user without a password."""
    for line in users.splitlines():
        words = line.split()
        if words[1:2] == [b"default"] and words[0].lower() == b"user":
            return not _allows_anyone(words[2:])
    return False  # Unless the file defines the default user, it needs no password.


def _allows_anyone(rules: Iterable[bytes]) -> bool:
    """Return whether a user with these ACL rules is enabled and needs no password. Later rules take precedence."""
    is_enabled = False
    needs_password = True
    for rule in map(bytes.lower, rules):
        if rule in (b"on", b"off", b"reset"):
            is_enabled = rule == b"on"
        if rule in (b"nopass", b"resetpass", b"reset") or rule.startswith((b">", b"#")):
            needs_password = rule != b"nopass"
    return is_enabled and not needs_password


def combine(nodes: Iterable[Collection[str] | None]) -> tuple[str, ...]:
    """Return the protections that any of the nodes has. None stands for a node that does not report its own."""
    combined: set[str] = set()
    for protections in nodes:
        combined.update(protections or ())
    return tuple(sorted(combined))


def find_missing(own: Collection[str] | None, required: Collection[str]) -> str:
    """Return the first of the `required` protections that a node lacks, or "" if there is none or `own` is unknown."""
    if own is None:
        return ""
    for name in DESCRIPTIONS:
        if name in required and name not in own:
            return name
    return ""
