from contextlib import suppress

from fastcore._internal.proxy import path
from fastcore._internal.proxy.router import RouterBuilder
from fastcore._internal.regex import Regex
from tests.support.leaks.registry import operation


def table():
    builder = RouterBuilder(key=bytes(16))
    builder.add(index=0, path="/exact", methods=["GET"])
    builder.add(index=1, template="/users/{user}/files/{file}", hosts=["a.example", "*.b.example"])
    builder.add(index=2, regex=r"/items/(?P<id>\d+)", query={"v": "1"})
    builder.add(index=3, prefix="/", headers={"x-kind": True}, name="rest")
    return builder.build()


ROUTER = table()


@operation("match each route kind and no route")
def match() -> None:
    ROUTER.match("GET", "a.example", "/exact")
    ROUTER.match("PUT", "a.example", "/exact")
    _ = ROUTER.match("GET", "x.b.example", "/users/7/files/a.txt").params
    ROUTER.match(b"GET", b"a", b"/items/42", "v=1")
    ROUTER.match("GET", None, "/none", headers=[("x-kind", "a")])
    ROUTER.match("GET", "a", "/%zz")


@operation("build a route table", weight=50)
def build() -> None:
    table()


@operation("add invalid rules", weight=20)
def add_invalid_rules() -> None:
    builder = RouterBuilder()
    for rule in ({"path": "a"}, {"template": "/{"}, {"regex": "("}, {"regex": r"(a)\1"}, {}):
        with suppress(ValueError, TypeError):
            builder.add(index=1, **rule)
    with suppress(ValueError):
        RouterBuilder(key=b"short")


@operation("normalize a path")
def normalise() -> None:
    path.normalise(b"/a/../b/%7Euser")
    with suppress(ValueError):
        path.normalise(b"/%zz")


EXPRESSION = Regex(r"/(?P<a>\w+)/(\d+)?")


@operation("match a regular expression")
def expression() -> None:
    EXPRESSION.matches(b"/name/42")
    Regex("[a-z]+").matches(b"42")
