"""State that gateways share through Redis: purges, revocations and cached responses. Requires redis-py."""
