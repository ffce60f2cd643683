cimport cython

from fastcore._internal.cbase cimport fc_slice


cdef extern from "fc/proto/jws.h":
    ctypedef struct fc_jws_key


@cython.final
cdef class Token:
    cdef readonly str alg, kid, typ
    cdef readonly bytes signature, payload
    cdef bytes text
    cdef fc_slice signing_input  # The encoded header and payload, within `text`.


@cython.final
cdef class Key:
    cdef fc_jws_key *key
    cdef readonly str alg, kid, thumbprint
    cpdef bint has_signed(self, Token token) except -1


@cython.final
cdef class KeySet:
    cdef readonly tuple keys
    cpdef list candidates(self, Token token)


cdef int sha256(fc_slice first, fc_slice second, char *digest) except -1
cpdef dict json_object(bytes data)
cpdef object numeric_date(dict claims, str name)
cpdef check_parties(dict claims, tuple issuers, tuple audiences, str section)
cpdef check_expiry(dict claims, double now, double leeway)
cpdef object get_claim(claims, str path)
cdef bint claim_matches(value, tuple accepted) except -1
cpdef check_required_claims(dict claims, dict required)
cpdef check_kind(str typ, dict claims, dict required, bint is_typ_required=*)
