"""Turns a credential into the proxy engine's auth result.

The engine calls this module directly for a JWT that is not cached, so a valid token must run no interpreted code here.
"""

import logging
import time

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.unicode cimport PyUnicode_AsEncodedString, PyUnicode_AsUTF8, PyUnicode_AsUTF8AndSize
from libc.string cimport memcpy

from fastcore._internal.cbase cimport fc_slice, fc_wall_ns, slice_of
from fastcore._internal.jwt cimport (
    Key, KeySet, Token, check_expiry, check_kind, check_parties, check_required_claims, claim_matches, get_claim,
    json_object, numeric_date, sha256,
)

from fastcore._internal.jwt import CredentialError
from fastcore._internal.proxy import pack_auth_result

include "claims.pxi"
include "jwt_verifier.pxi"
include "tags.pxi"
include "result_cache.pxi"
