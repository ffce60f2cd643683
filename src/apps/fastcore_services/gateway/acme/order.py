"""The helper process that orders and stores one certificate.

It takes the domain as its argument and the settings on standard input. On failure, it prints the reason and exits with
status 1. It need not publish the challenge, because the proxy computes the response from the account key.
"""

import os
import sys
import threading
from typing import Any

from acme import challenges, client, crypto_util, errors, messages
from josepy.jwa import ES256
from josepy.jwk import JWK

from fastcore_services.gateway.acme.keys import generate_key
from fastcore_services.gateway.acme.storage import Storage
from fastcore_services.gateway.config.acme import Acme


def _log_in(settings: Acme, storage: Storage, key: JWK) -> client.ClientV2:
    """Return an ACME client for the account of `key`, which is registered if the CA does not know it yet."""
    verify: Any = settings.ca_file or True  # True verifies the CA's certificate with the default trust store.
    network = client.ClientNetwork(key, alg=ES256, verify_ssl=verify, user_agent="fastcore")
    authority = client.ClientV2(client.ClientV2.get_directory(settings.directory_url, network), network)
    registration = messages.NewRegistration.from_data(email=settings.email, terms_of_service_agreed=True)
    # A CA may reject concurrent registrations of one key. No domain has an underscore, so the lock's name is free.
    with storage.lock("_account", wait=True):
        try:
            authority.new_account(registration)
        except errors.ConflictError as existing:  # The key already has an account, so only update its address.
            account = messages.RegistrationResource(uri=existing.location, body=messages.Registration())
            authority.update_registration(account, messages.Registration.from_data(email=settings.email))
    return authority


def order_certificate(settings: Acme, domain: str) -> None:
    """Order a certificate with a new private key, and store both."""
    storage = Storage(settings)
    account_key = storage.account_key()
    _, key = generate_key()
    authority = _log_in(settings, storage, account_key)
    order = authority.new_order(crypto_util.make_csr(key, [domain]))
    for authorization in order.authorizations:
        for challenge in authorization.body.challenges:
            is_pending = authorization.body.status == challenge.status == messages.STATUS_PENDING
            if is_pending and isinstance(challenge.chall, challenges.HTTP01):
                authority.answer_challenge(challenge, challenge.chall.response(account_key))
    finalized = authority.poll_and_finalize(order)
    storage.save(domain, key + finalized.fullchain_pem.encode())


def _describe(error: Exception) -> str:
    """Return the reason of a failed order, in the CA's words if the error carries them."""
    if isinstance(error, errors.ValidationError):
        reasons = []
        for authorization in error.failed_authzrs:
            reasons += [str(challenge.error) for challenge in authorization.body.challenges if challenge.error]
        return "; ".join(reasons)
    cause = error.error if isinstance(error, errors.IssuanceError) else error
    return str(cause) or type(error).__name__


def _exit_with_worker() -> None:
    """End this process once the worker has closed its standard input."""
    os.read(0, 1)
    os._exit(1)


def main() -> None:
    if not (line := sys.stdin.readline()):
        return  # The worker has stopped.
    try:
        settings = Acme.model_validate_json(line)
        threading.Thread(target=_exit_with_worker, daemon=True).start()
        order_certificate(settings, sys.argv[1])
    except Exception as error:
        print(_describe(error))
        sys.exit(1)


if __name__ == "__main__":
    main()
