"""The keyspace of a key-value node, in the test's own process. See tests/support/native/keyspace.pyx."""

from tests.support import native

Keyspace = native.load("keyspace").Keyspace
