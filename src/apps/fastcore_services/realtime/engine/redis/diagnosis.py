"""Relates errors from Redis to the settings that cause them."""

import redis

ACL_RULES = "+@read +@write +@pubsub +@connection +@scripting -@dangerous +time +info, and in a cluster +cluster|slots"
ACL_REMEDY = f"grant the user in redis.url all keys and channels that start with redis.prefix, and {ACL_RULES}"
# Redis reports a denial within a script as a generic error, with a text that depends on its version.
SCRIPT_DENIALS = ("The user executing the script", "ACL failure in script", "NOPERM", "no permissions")


def remedy(error: object) -> str:
    """Return the change of settings that `error` calls for, or an empty string if it is not a misconfiguration."""
    if isinstance(error, redis.exceptions.AuthenticationError):
        return "check the user name and password in redis.url"
    if isinstance(error, redis.exceptions.NoScriptError):  # The scripts are loaded again after each such error.
        return f"SCRIPT LOAD must be allowed; {ACL_REMEDY}"
    if isinstance(error, redis.exceptions.NoPermissionError) or any(text in str(error) for text in SCRIPT_DENIALS):
        return ACL_REMEDY
    if "cluster support disabled" in str(error):
        return "remove redis.cluster"
    return ""


def explain(error: object) -> str:
    """Return the error's message, followed by the remedy if there is one."""
    if isinstance(error, redis.exceptions.MovedError):
        return f"the channel has moved to the cluster node {error.host}:{error.port}"
    if isinstance(error, redis.exceptions.ReadOnlyError):
        return "the server is a replica, and refuses writes"
    if isinstance(error, redis.ResponseError | redis.ConnectionError):
        change = remedy(error)
        if change:
            return f"{str(error).rstrip('.')}; {change}"
    return str(error)
