"""Verifies the internal invariants of a JobIndex. See tests/support/native/job_index.pyx."""

from tests.support import native

check_invariants = native.load("job_index").check
