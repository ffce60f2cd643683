# The cache of authentication results, shared by all workers.
#
# Each entry is tagged with hashes of its token, token ID and subject. Invalidating a tag invalidates its entries.
#
# A token can be revoked while it is being verified, so the order of steps matters. Verification records the current
# versions of the tags, reads the revocations and the subject's consumer from the replica, and then stores the entry with
# those versions. A change updates the replica and then invalidates the tag. Either verification sees the change, or the
# entry has an outdated tag version.
#
# The owner of an API key is read before its tags are known. A change therefore clears the table of rejections before it
# invalidates tags, and a key's result is cached only if that table was not cleared during the verification.

log = logging.getLogger("fastcore.gateway")

cdef double VERIFIED_SECONDS = 3600  # How long a successful verification is cached, unless its token expires earlier.
cdef double REFUSED_SECONDS = 5  # How long a rejection is cached before the credential is verified again.
cdef double LOG_SECONDS = 60  # The minimum time between two equal log messages.


@cython.final
cdef class CachingVerifier:
    """Verifies the credentials of one provider, and caches successes and rejections in separate tables.

    Args:
        name: The provider's name.
        remote: The RemoteKeys that `verifier` uses, or None.
        replica: The gateway's copy of the revocations and consumers.
        counter: Counts the accepted credentials.
    """

    cdef public object verified, refused, verifier, remote
    cdef object replica, counter
    cdef const unsigned char[::1] has_revocations
    cdef str name, scope_claim, plan_claim
    cdef dict headers, claims, scope_bits, logged
    cdef tuple rules, plans
    cdef bint forwards_credential, has_header_claims, needs_user_id, has_consumer_subjects

    def __cinit__(self, name, provider, demands, verifier, *, remote, verified, refused, replica, counter):
        self.name = name
        self.verifier = verifier
        self.remote = remote
        self.counter = counter
        self.logged = {}
        self.verified = verified
        self.refused = refused
        self.replica = replica
        self.has_revocations = replica.has_revocations
        self.plan_claim = provider.claim_with_plan if demands.plans else None
        self.has_consumer_subjects = name in demands.of_consumers
        self.headers = provider.headers
        self.forwards_credential = provider.forward
        self.scope_claim = provider.jwt.scopes if provider.jwt else "scope"
        self.has_header_claims = provider.forward_auth is not None
        self.claims = {path: path for path in demands.claims}
        self.plans = demands.plans
        self.scope_bits = dict(demands.scopes)
        self.rules = tuple(demands.rules.values())
        self.needs_user_id = demands.user_ids

    def verify(self, bytes key, bytes presented, bint may_fetch=True):
        """Verify the credential `presented`, cache the result under `key`, and return it in the engine's format.

        With `may_fetch`, return None if the signing key is missing and `remote` can fetch the keys now.
        """
        cdef double now = fc_wall_ns() / 1e9
        # A change to the consumers clears the cache of refusals. Take its stamp before verifying, so that a result from
        # before such a change is not cached.
        refusals = self.refused.stamp()
        try:
            return self.accept(key, presented, self.verifier.verify(presented, now), now, refusals)
        except CredentialError as refused:
            reason = refused.reason
        except KeysNeededError:
            if may_fetch and self.remote is not None and self.remote.would_fetch():
                return None
            reason = "unavailable" if self.remote is not None and self.remote.error else "unknown_key"
        except Exception as error:  # Untrusted input must not crash the worker. The credential is never logged.
            self.report(logging.ERROR, f"auth provider {self.name}: unexpected error verifying a credential", error)
            reason = "unavailable"
        packed = pack_auth_result(reason, expires=<long long>(now + REFUSED_SECONDS) + 1)
        if reason != "unavailable":  # A failure of the server may be transient.
            self.store(self.refused, key, packed, REFUSED_SECONDS, refusals)
        return packed

    cdef bytes accept(self, bytes key, bytes presented, Identity identity, double now, bytes refusals):
        """Check a verified identity for revocation and its plan. Return its packed auth result, and cache that."""
        subject = subject_bytes(identity.subject)
        stamp = self.check_revocation(presented, identity)
        plan_name, is_consumer = self.find_plan(identity)
        fields = header_lines(self.headers, identity.claims) + identity.request_lines
        claims = header_lines(self.claims, identity.claims, b"\t", b"\n")
        cdef long long expires = <long long>max(0.0, min(identity.expires, <double>NEVER))
        grants = self.grants(identity) if self.scope_bits or self.rules else b""
        user_id = self.user_id(identity, claims + fields, presented) if self.needs_user_id and subject else b""
        plan = 0 if plan_name is None else self.plans.index(plan_name) + 1  # Plans are numbered from 1.
        packed = pack_auth_result("ok", expires, subject, grants, claims, fields, user_id, plan, is_consumer,
                                  identity.key_slot)
        cdef double seconds = min(<double>expires - now, VERIFIED_SECONDS)
        # If the consumers have changed since `refusals` was stamped, the owner of an API key may be out of date.
        if seconds > 0 and (identity.plan is None or refusals == self.refused.stamp()):
            self.store(self.verified, key, packed, seconds, stamp)
        self.counter.inc()
        return packed

    cdef bytes check_revocation(self, bytes presented, Identity identity):
        """Raise CredentialError if the credential is revoked. Otherwise return the stamp for its cache entry."""
        cdef list marks = [token_tag(presented)]
        if identity.jti is not None:
            marks += (tag("jti", self.name, identity.jti), tag("jti", ALL_PROVIDERS, identity.jti))
        cdef list subjects = [tag("sub", self.name, identity.subject), tag("sub", ALL_PROVIDERS, identity.subject)]
        # Take the stamp before the check. A revocation that the check misses then still invalidates the cache entry.
        stamp = self.verified.stamp(marks + subjects)
        if self.has_revocations[0] and self.replica.is_revoked(marks, subjects, identity.issued):
            raise CredentialError("revoked")
        return stamp

    cdef tuple find_plan(self, Identity identity):
        """Return the identity's plan or None, and whether it is a consumer. Raises CredentialError to refuse it.

        The consumer that the subject names wins over a claim, because a token can be older than a change of plans.
        """
        plan = identity.plan
        if plan is None and self.plan_claim is not None and identity.subject:
            consumer = self.replica.find_consumer(identity.subject) if self.has_consumer_subjects else None
            if consumer is None:
                return self.claimed_plan(get_claim(identity.claims, self.plan_claim)), False
            if consumer.is_suspended:
                raise CredentialError("suspended")
            plan = consumer.plan
            identity.claims = {**identity.claims, "plan": plan}
        if plan is not None and plan not in self.plans:  # The gateway is not ready, and says why.
            raise CredentialError("unavailable")
        return plan, plan is not None

    cdef claimed_plan(self, claim):
        """Return the plan that a claim names, or the first configured one if it is a list. None names no plan."""
        if claim is None:
            return None
        for name in claim if isinstance(claim, list) else [claim]:
            if name in self.plans:
                return name
        self.report(logging.WARNING, f"auth provider {self.name}: credentials receive 403, because their claim "
                                     f"{self.plan_claim!r} names none of the `plans`; see `plan_claim`", None)
        raise CredentialError("plan")

    cdef bytes grants(self, Identity identity):
        """Return the bit mask of the routes' scopes and claim rules that the identity meets."""
        cdef bytearray mask = bytearray((len(self.scope_bits) + len(self.rules) + 7) // 8)
        scopes = identity.scopes
        cdef list bits = [self.scope_bits[scope] for scope in scopes if scope in self.scope_bits]
        cdef dict claims = identity.claims
        if self.has_header_claims and self.rules:  # An auth service can only send a list as a header with commas.
            claims = {}
            for key, text in identity.claims.items():
                claims[key] = text if key == "sub" else [item.strip() for item in text.split(",")]
        for bit, path, accepted in self.rules:
            # A rule on the scope claim tests the individual scopes, and not the claim's raw text.
            if path == self.scope_claim:
                value = list(scopes) or None
            else:
                value = get_claim(claims, path)
            if claim_matches(value, accepted):
                bits.append(bit)
        for bit in bits:
            mask[bit // 8] |= 1 << (bit % 8)
        return bytes(mask)

    cdef bytes user_id(self, Identity identity, bytes fields, bytes presented):
        """Return the digest that separates users in the response cache.

        It covers everything that the upstream can learn about the user, and nothing that is specific to this node.
        """
        issuer = identity.claims.get("iss", identity.claims.get("issuer"))  # Certificates use the second name.
        credential = presented if self.forwards_credential else b""
        parts = (self.name, issuer, identity.subject, sorted(identity.scopes), fields, credential)
        cdef char[32] digest
        text = ascii(parts).encode()
        sha256(slice_of(text), fc_slice(NULL, 0), digest)
        return digest[:16]

    cdef store(self, table, bytes key, bytes packed, double seconds, bytes stamp):
        try:
            table.set(key, packed, seconds, stamp=stamp)
        except (TimeoutError, ValueError) as error:  # The waiting requests still receive the result.
            self.report(logging.WARNING, f"auth provider {self.name}: failed to cache an auth result", error)

    cdef report(self, level, str message, error):
        """Log a message unless it was logged recently, because clients can repeat its cause in every request."""
        if (now := time.monotonic()) >= self.logged.get(message, now):
            self.logged[message] = now + LOG_SECONDS
            log.log(level, "%s", message, exc_info=error)
