"""Client authentication: credential verifiers, the shared result cache and revocation."""
