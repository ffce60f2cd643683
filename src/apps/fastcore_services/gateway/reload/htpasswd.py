"""Keeps one worker's basic auth users equal to those in the htpasswd files.

This bypasses validation and the history, so that no error in any file can preserve the access of a removed user.
"""

import logging

from fastcore_services.common.config.referenced_files import file_version, syncing_reads
from fastcore_services.gateway.config.basic_auth import load_users
from fastcore_services.gateway.config.model import Gateway

log = logging.getLogger("fastcore.gateway")


def find_changed_files(settings: Gateway) -> dict[str, str]:
    """Return the htpasswd files that must be read again, by provider name."""
    if not settings.watch_files:
        return {}
    changed = {}
    for name, provider in settings.auth.providers.items():
        basic = provider.basic
        if basic and basic.file and file_version(basic.file, ctime=True) != basic._version:
            changed[name] = basic.file
    return changed


@syncing_reads()
def refresh_users(settings: Gateway, files: set[str] | None = None) -> Gateway:
    """Return a copy of `settings` with the current users, or `settings` itself if no file has changed.

    An invalid line is skipped, and an unreadable file has no users. If `files` is given, only those are read.
    """
    changed = {}
    for name, file in find_changed_files(settings).items():
        if files is not None and file not in files:
            continue
        provider = settings.auth.providers[name]
        assert provider.basic is not None
        basic = provider.basic.model_copy()
        errors = [message for _, message in load_users((), basic)]
        if basic != provider.basic:
            changed[name] = provider.model_copy(update={"basic": basic})
            log.info("auth provider %s: %s has changed; users: %d", name, file, len(basic._hashes))
            if errors:
                log.error("auth provider %s: skipped users (errors: %d): %s", name, len(errors), errors[0])
    if not changed:
        return settings
    auth = settings.auth.model_copy(update={"providers": settings.auth.providers | changed})
    return settings.model_copy(update={"auth": auth})
