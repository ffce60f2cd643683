"""Uses Django's Redis cache, django-redis and cached sessions. It is a program because Django's settings are global.

python -m tests.kv.support.django_program PORT
"""

import sys

import django
import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches


def check_cache(name: str) -> None:
    cache = caches[name]
    cache.set_many({"a": 1, "b": {"nested": [2]}}, 600)
    assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": {"nested": [2]}}
    assert cache.incr("a", 5) == 6 and not cache.add("a", 0) and cache.touch("a", None)
    assert cache.get_or_set("c", "new") == "new"
    cache.delete_many(["b", "c"])
    assert cache.get_many(["a", "b", "c"]) == {"a": 6}
    cache.clear()
    assert cache.get("a") is None


def check_sessions() -> None:
    session = SessionStore()
    session["user"] = 17
    session.save()
    old_key = session.session_key
    session.cycle_key()
    assert SessionStore(session.session_key)["user"] == 17 and not session.exists(old_key)
    session.flush()


def main(port: str) -> None:
    url = f"redis://127.0.0.1:{port}"
    django_redis = "django_redis.cache.RedisCache"
    discovery = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": [("127.0.0.1", int(port))]}
    discovery["CONNECTION_FACTORY"] = "django_redis.pool.SentinelConnectionFactory"
    settings.configure(
        SECRET_KEY="secret",
        CACHES={
            "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"{url}/1"},
            "django-redis": {"BACKEND": django_redis, "LOCATION": f"{url}/2"},
            "sentinel": {"BACKEND": django_redis, "LOCATION": "redis://mymaster/3", "OPTIONS": discovery},
        },
    )
    django.setup()
    other = redis.from_url(url)
    other.set("in database 0", 1)
    for name in settings.CACHES:
        check_cache(name)
    check_sessions()
    with caches["django-redis"].lock("lock"):
        caches["django-redis"].set_many({"page:1": 1, "page:2": 2})
        assert caches["django-redis"].delete_pattern("page:*") == 2
    assert other.delete("in database 0") == 1


if __name__ == "__main__":
    main(*sys.argv[1:])
