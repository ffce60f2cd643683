import gc

import pytest

from fastcore._internal.proxy.router import Router, RouterBuilder
from fastcore._internal.regex import Regex


def table(*rules, **limits):
    builder = RouterBuilder(**limits)
    for index, rule in enumerate(rules):
        builder.add(index=index, **rule)
    return builder.build()


def route_index(router, path, method="GET", host="h", query=None, headers=()):
    return router.match(method, host, path, query, headers).index


def test_empty_table_matches_nothing():
    router = table()
    assert router.match("GET", "h", "/").outcome == "none"
    assert router.stats["visits_worst"] == 0


@pytest.mark.parametrize(
    ("prefix", "inside", "outside"),
    [
        ("/a", ["/a", "/a/", "/a/x", "/a/x/y", "/%61"], ["/ab", "/", "/b", "/A"]),
        ("/a/", ["/a/", "/a/x"], ["/a", "/ab"]),
        ("/", ["/", "/a", "/a/b", "/a/"], []),
        ("/a/b/c", ["/a/b/c", "/a/b/c/d"], ["/a/b", "/a/b/cc"]),
    ],
)
def test_prefix_matches_only_whole_segments(prefix, inside, outside):
    router = table({"prefix": prefix})
    assert [route_index(router, path) for path in inside] == [0] * len(inside)
    assert [route_index(router, path) for path in outside] == [None] * len(outside)


def test_exact_path_distinguishes_trailing_slash():
    router = table({"path": "/a"}, {"path": "/a/b/"})
    assert [route_index(router, p) for p in ("/a", "/a/", "/a/b/", "/a/b")] == [0, None, 1, None]


def test_path_parameters_stay_percent_encoded_and_only_a_catch_all_may_be_empty():
    router = table({"template": "/users/{id}/files/{name}"}, {"template": "/all/{rest*}"})
    match = router.match("GET", "h", "/users/a%2fb/files/%C3%A9")
    assert match.params == {"id": b"a%2fb", "name": b"%C3%A9"}
    assert route_index(router, "/users/x/files/") is None
    assert route_index(router, "/users//files/n") is None
    assert router.match("GET", "h", "/all/a/b/").params == {"rest": b"a/b/"}
    assert router.match("GET", "h", "/all/").params == {"rest": b""}
    assert route_index(router, "/all") is None


def test_route_with_the_leftmost_literal_segment_wins_over_one_with_a_parameter():
    router = table(
        {"template": "/{a}/b/c"}, {"template": "/a/{b}/{c}"}, {"template": "/a/b/{rest*}"}, {"template": "/{a}/{b}/{c}"}
    )
    assert [route_index(router, p) for p in ("/a/b/c", "/a/x/c", "/x/b/c", "/x/y/z")] == [2, 1, 0, 3]


def test_matcher_backtracks_from_literal_to_parameter():
    router = table({"template": "/a/b/c/d"}, {"template": "/{x}/{y}/{z}/e"})
    assert route_index(router, "/a/b/c/e") == 1


def test_precedence_is_exact_then_template_then_regex_then_prefix():
    router = table({"prefix": "/a"}, {"regex": "/a/.*"}, {"template": "/a/{x}"}, {"path": "/a/b"})
    assert [route_index(router, p) for p in ("/a/b", "/a/c", "/a/c/d", "/a")] == [3, 2, 1, 0]


def test_regex_matches_the_whole_path_and_gives_groups():
    router = table({"regex": r"/(?P<v>v\d+)/(x)?(.*)"})
    assert router.match("GET", "h", "/v1/abc").params == {"v": b"v1", "2": None, "3": b"abc"}
    assert route_index(router, "/api/v1/abc") is None


def test_regex_with_longest_literal_prefix_wins():
    router = table(
        {"regex": "/a.*"}, {"regex": "/abc.*"}, {"regex": "/ab.*"}, {"regex": ".*z"}, {"regex": "/abc/(x|y)"}
    )
    expected = {"/abc/x": 4, "/abcd": 1, "/abd": 2, "/az": 0, "/z": 3, "/b": None, "/": None}
    assert {path: route_index(router, path) for path in expected} == expected


def test_most_specific_host_wins():
    router = table(
        {"prefix": "/"},
        {"prefix": "/", "hosts": ["*.example.com"]},
        {"prefix": "/", "hosts": ["api.example.com", "[::1]"]},
        {"prefix": "/", "hosts": ["*.eu.example.com"]},
    )
    expected = {
        "api.example.com": 2,
        "API.Example.COM.:8443": 2,
        "www.example.com": 1,
        "a.b.example.com": 1,
        "x.eu.example.com": 3,
        "eu.example.com": 1,
        "example.com": 0,
        "badexample.com": 0,
        "[::1]:80": 2,
        "": 0,
        ".": 0,
        ".example.com": 0,
        "x" * 300 + ".example.com": 0,
    }
    assert {host: route_index(router, "/", host=host) for host in expected} == expected


def test_route_with_more_conditions_wins_and_ties_go_to_the_route_added_first():
    router = table(
        {"prefix": "/"},
        {"prefix": "/", "query": {"q": True}},
        {"prefix": "/", "methods": ["GET"]},
        {"prefix": "/", "methods": ["GET"], "headers": {"k": True}, "query": {"q": True}},
        {"prefix": "/", "headers": {"k": True}, "query": {"q": True}},
    )
    assert route_index(router, "/", query="q", headers=[("k", "")]) == 3
    assert route_index(router, "/", query="q", headers=[("k", "")], method="PUT") == 4
    assert route_index(router, "/", query="q") == 1
    assert route_index(router, "/") == 2
    assert route_index(router, "/", method="PUT") == 0


def test_priority_overrides_specificity():
    router = table({"path": "/a/b", "hosts": ["h"]}, {"prefix": "/", "priority": 1})
    assert route_index(router, "/a/b") == 1


def test_request_falls_back_to_a_less_specific_route_if_a_header_or_query_condition_is_not_met():
    router = table(
        {"prefix": "/"}, {"path": "/a", "headers": {"X-Beta": "1"}}, {"template": "/{x}", "query": {"q": True}}
    )
    assert route_index(router, "/a", headers=[("x-beta", "1")]) == 1
    assert route_index(router, "/a", headers=[("x-beta", "0")], query="q") == 2
    assert route_index(router, "/a") == 0


@pytest.mark.parametrize(
    ("wanted", "headers", "holds"),
    [
        (True, [("K", "")], True),
        (True, [("KK", "")], False),
        (False, [], True),
        (False, [("k", "x")], False),
        ("v", [("k", "w"), ("K", "v")], True),
        ("v", [("k", "V")], False),
        ("", [("k", "")], True),
        (Regex("v+"), [("k", "vv")], True),
        (Regex("v+"), [("k", "xvv")], False),
    ],
)
def test_header_conditions_match_presence_value_or_regex(wanted, headers, holds):
    router = table({"prefix": "/", "headers": {"k": wanted}})
    assert (route_index(router, "/", headers=headers) == 0) == holds


@pytest.mark.parametrize(
    ("wanted", "query", "holds"),
    [
        ("a b", "k=a+b", True),
        ("a b", "x=1&%6B=a%20b&", True),
        ("a&b", "k=a%26b", True),
        ("a", "k=a=b", False),
        ("a=b", "k=a=b", True),
        ("%zz", "k=%zz", True),
        ("", "k", True),
        ("", "k=", True),
        (True, "k", True),
        (True, "&&kk=1", False),
        (True, None, False),
        (False, "K=1", True),
        (False, "a=1&k", False),
        (Regex("[0-9]+"), "k=x&k=%31%32", True),
        (Regex("[0-9]+"), "k=1x", False),
    ],
)
def test_query_conditions_match_decoded_parameters(wanted, query, holds):
    router = table({"prefix": "/", "query": {"k": wanted}})
    assert (route_index(router, "/", query=query) == 0) == holds


def test_405_lists_the_methods_of_all_routes_that_match_the_path():
    router = table(
        {"path": "/a", "methods": ["GET", "PURGE"]},
        {"prefix": "/a", "methods": ["POST", "PURGE", "LINK"]},
        {"prefix": "/a", "methods": ["PUT"], "headers": {"never": True}},
        {"regex": "/a(b)?", "methods": ["PATCH"]},
    )
    assert route_index(router, "/a", method="LINK") == 1
    match = router.match("BREW", "h", "/a")
    assert (match.outcome, match.allowed) == ("method", ("GET", "HEAD", "POST", "PATCH", "PURGE", "LINK"))
    assert router.match("get", "h", "/a").outcome == "method", "methods are case-sensitive"
    assert router.match("GET", "h", "/b").outcome == "none"


def test_path_disguised_by_dot_segments_or_percent_encoding_matches_its_real_route_or_is_rejected():
    router = table({"prefix": "/"}, {"prefix": "/admin"})
    for path in (
        "/x/../admin",
        "/%61dmin",
        "//admin",
        "/./admin/x",
        "/%2e/admin",
        "/x/%2E%2e/admin",
        "/admin/../admin",
    ):
        assert route_index(router, path) == 1, path
    assert router.match("GET", "h", "/x%2f..%2fadmin").outcome == "ambiguous"
    assert route_index(router, "/admin%2fx") == 1
    assert router.match("GET", "h", "/x/../admin/.//%61").path == b"/admin//%61"


@pytest.mark.parametrize(
    ("guards", "outcome"),
    [((), "ambiguous"), ("a", "ambiguous"), ("ac", "ambiguous"), ("ab", "found"), ("cba", "found")],
)
def test_path_is_flagged_ambiguous_if_a_backend_could_parse_it_as_a_more_protected_route(guards, outcome):
    router = table({"prefix": "/admin", "guards": "ab"}, {"prefix": "/", "guards": guards})
    assert router.match("GET", "h", "/admin;x").outcome == outcome


def rule_of(text):
    """Convert "kind pattern" to the arguments of a rule."""
    kind, pattern = text.split()
    return {kind: pattern}


@pytest.mark.parametrize(
    ("protected", "opened", "rejected", "accepted"),
    [
        ("path /secret", [], ["/secret/", "/SECRET", "/Secret//", "/%53ecret/;a"], ["/secret/a", "/secrets"]),
        ("path /secret/", [], ["/secret"], ["/secret/a"]),
        ("path /secret", ["prefix /secret"], ["/secret/"], ["/secret/a"]),
        ("path /secret", ["path /secret/", "prefix /Secret"], ["/SECRET"], ["/secret/", "/Secret"]),
        ("prefix /admin", ["prefix /public"], ["/ADMIN", "/Admin%2Fa", "//public/ADMIN"], ["/ADMINS", "/a/ADMIN"]),
        ("prefix /Admin", [], ["/admin/a", "/ADMIN"], ["/Admin"]),
        ("prefix /admin", ["prefix /Admin"], ["/ADMIN/a"], ["/Admin/a"]),
        ("prefix /admin/", [], ["/admin"], ["/admins"]),
        ("prefix /admin/", ["path /admin"], ["/ADMIN"], ["/admin"]),
        ("template /users/{id}", [], ["/users/", "/users/7/", "/Users/7"], ["/users", "/users/7/A", "/users/Ab"]),
        ("template /users/{id}", ["path /users/"], ["/users/7/"], ["/users/"]),
        ("template /users/{id}", ["prefix /users"], ["/users/7/"], ["/users/"]),
        ("template /users/{id}", ["regex /users/?"], ["/users/7/"], ["/users/"]),
        ("template /users/{id}", ["template /users/{id}/"], ["/USERS/7/"], ["/users/7/"]),
        ("template /users/{id}/", [], ["/users/7"], ["/users/", "/users"]),
        ("template /{page}", [], ["/a/"], ["/"]),
        ("template /u/{id}/{rest*}", ["template /u/{id}"], ["/U/7/a"], ["/u/", "/u/7", "/u/Ab"]),
        ("path /users/me", ["template /users/{id}"], ["/users/ME", "/users/me/"], ["/users/Ann"]),
        ("regex /items/[a-z]+", [], ["/ITEMS/a", "/items/a/"], ["/items/AB", "/items/"]),
        ("regex /Items/[A-Z]+/", [], ["/items/A/", "/Items/A"], ["/items/a/"]),
        (r"regex .*\.(php|inc)", [], ["/a.PHP", "/a.inc/"], ["/A.html", "/a/"]),
        ("regex /files/.*/", [], ["/FILES/a/"], ["/files/a"]),
        ("regex /u/[^/]+/.*", [], ["/U/7/a"], ["/u/7"]),
    ],
)
def test_changing_the_letter_case_or_trailing_slash_of_a_path_cannot_bypass_access_control(
    protected, opened, rejected, accepted
):
    rules = [{**rule_of(protected), "access_guards": "a"}, *map(rule_of, opened), {"prefix": "/"}]
    for router in (table(*rules), table(*reversed(rules))):
        assert {path: router.match("GET", "h", path).outcome for path in rejected + accepted} == {
            **dict.fromkeys(rejected, "ambiguous"),
            **dict.fromkeys(accepted, "found"),
        }


@pytest.mark.parametrize(
    ("protected", "fallback", "outcome"),
    [
        ({}, {"access_guards": "b"}, "ambiguous"),
        ({"hosts": ["*.test"]}, {}, "ambiguous"),
        ({"hosts": ["b.test"]}, {}, "found"),
        ({"methods": ["POST"]}, {}, "found"),
        ({"query": {"q": True}}, {}, "found"),
        ({"access_guards": (), "guards": "a"}, {}, "found"),
        ({}, {"access_guards": "ab"}, "found"),
        ({}, {"forwards": False}, "found"),
    ],
)
def test_upper_case_variant_of_a_protected_path_is_rejected_only_if_it_could_bypass_access_control(
    protected, fallback, outcome
):
    router = table({"prefix": "/admin", "access_guards": "a", **protected}, {"prefix": "/", **fallback})
    assert router.match("GET", "a.test", "/ADMIN").outcome == outcome


def test_public_routes_still_match_when_the_root_route_is_access_controlled():
    router = table({"prefix": "/", "access_guards": "a"}, {"template": "/u/{id}"}, {"prefix": "/static/"})
    assert [route_index(router, path) for path in ("/u/Ab", "/static/", "/static/A/", "/U/a")] == [1, 2, 2, 0]


def test_get_route_matches_head_unless_a_head_route_exists():
    router = table(
        {"prefix": "/", "methods": ["GET"]}, {"prefix": "/a", "methods": ["GET"]}, {"prefix": "/a", "methods": ["HEAD"]}
    )
    assert [route_index(router, path, method="HEAD") for path in ("/", "/a")] == [0, 2]


def test_percent_encoded_slash_in_a_route_path_is_not_collapsed_into_an_adjacent_slash():
    router = table({"prefix": "/queues/%2F"}, {"path": "/a%2Fb"}, {"path": "/%7Bid%7D"})
    assert [route_index(router, path) for path in ("/queues/%2f/q", "/queues/other", "/queues/")] == [0, None, None]
    assert [route_index(router, path) for path in ("/a%2fb", "/a/b", "/%7bid%7d")] == [1, 1, 2]


def test_malformed_request_paths_are_rejected():
    router = table({"prefix": "/"}, path_max=20)
    for path, message in [
        ("/a%0", "hexadecimal digits (at offset 2)"),
        ("*", "does not begin"),
        ("/%00", "NUL (at offset 1)"),
        ("/" + "a" * 20, "too long (at offset 20)"),
    ]:
        match = router.match("GET", "h", path)
        assert match.outcome == "bad path"
        assert message in match.error


def test_configured_route_paths_are_normalized_like_request_paths():
    router = table({"path": "/caf\u00e9 bar"}, {"path": "/%7euser/./x"})
    assert route_index(router, "/caf%c3%a9%20bar") == 0
    assert route_index(router, "/~user/x") == 1


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ({"template": "/a/{id}/{id}"}, "two parameters named 'id'"),
        ({"template": "/a/x{id}"}, "the segment 'x{id}' must be exactly one parameter"),
        ({"template": "/a/{}"}, "the segment '{}' must be exactly one parameter"),
        ({"template": "/a/{1d}"}, "must be identifiers, such as {id}"),
        ({"template": "/a/{r*}/b"}, r"catch-all '{r\*}' must be the last"),
        ({"template": "/" + "/".join(f"{{p{i}}}" for i in range(17))}, "more than 16 parameters"),
        ({"path": "/" + "/".join("a" * 33)}, "more than 32 segments"),
        ({"path": "/a/{id}"}, "must not contain braces; use a template"),
        ({"path": "a"}, "does not begin with '/'"),
        ({"path": ""}, "does not begin with '/'"),
        ({"path": "/a%4"}, "two hexadecimal digits, at offset 2"),
        ({"path": "/a?b=1"}, "use query conditions instead"),
        ({"regex": "a(?=b)"}, "invalid perl operator"),
        ({"path": "/a", "prefix": "/b"}, "give exactly one of path, prefix, template and regex; 2 were given"),
        ({}, "give exactly one of path, prefix, template and regex; 0 were given"),
        ({"path": "/", "hosts": ["a.com:80"]}, "the host 'a.com:80' must be a name without a port"),
        ({"path": "/", "hosts": ["a..com"]}, "the host 'a..com'"),
        ({"path": "/", "hosts": ["a.*.com"]}, "the host"),
        ({"path": "/", "hosts": ["*"]}, "the host"),
        ({"path": "/", "hosts": [""]}, "the host ''"),
        ({"path": "/", "hosts": ["[::1"]}, "the host"),
        ({"path": "/", "headers": {"": True}}, "must have a name"),
        ({"path": "/", "methods": [f"M{i}" for i in range(17)]}, "more than 16 non-standard methods"),
    ],
)
def test_invalid_rule_error_names_the_route(rule, message):
    builder = RouterBuilder()
    with pytest.raises(ValueError, match=f"^route 'shop': .*{message}"):
        builder.add(index=3, name="shop", **rule)
    builder.add(index=4, path="/fine")
    assert route_index(builder.build(), "/fine") == 4


@pytest.mark.parametrize(
    ("first", "second", "message"),
    [
        ({"template": "/a/{x}"}, {"template": "/a/{y}"}, "any host"),
        ({"prefix": "/a"}, {"prefix": "/%61"}, "any host"),
        ({"path": "/a", "hosts": ["x.org", "B.org"]}, {"path": "/a", "hosts": ["b.org."]}, "the host b.org"),
        ({"path": "/a", "hosts": ["*.b.org"]}, {"path": "/a", "hosts": ["*.b.org"]}, r"the host \*.b.org"),
        ({"regex": "/a(b)", "methods": ["GET", "X"]}, {"regex": "/a(b)", "methods": ["X", "GET"]}, "any host"),
        (
            {"path": "/a", "headers": {"A": "1", "b": True}},
            {"path": "/a", "headers": {"B": True, "a": "1"}},
            "any host",
        ),
    ],
)
def test_two_routes_with_the_same_rules_are_refused(first, second, message):
    builder = RouterBuilder()
    builder.add(index=0, name="one", **first)
    builder.add(index=1, path="/between", name="between")
    builder.add(index=2, name="two", **second)
    with pytest.raises(ValueError, match=f"routes 'one' and 'two' have the same rules for {message}"):
        builder.build()
    with pytest.raises(ValueError, match="already been called on this RouterBuilder"):
        builder.build()


def test_routes_that_differ_in_one_match_condition_are_not_rejected_as_duplicates():
    table(
        {"prefix": "/a"},
        {"prefix": "/a/"},
        {"prefix": "/a", "priority": 1},
        {"prefix": "/a", "methods": ["GET"]},
        {"prefix": "/a", "headers": {"k": "1"}},
        {"prefix": "/a", "query": {"k": "1"}},
        {"prefix": "/a", "headers": {"k": Regex("1")}},
        {"prefix": "/a", "hosts": ["a.org"]},
        {"prefix": "/a", "hosts": ["*.a.org"]},
        {"path": "/a"},
        {"template": "/a"},
        {"regex": "/a"},
    )


def test_building_a_router_fails_if_one_lookup_could_visit_too_many_tree_nodes_and_rules():
    deep = [{"template": "/" + "/".join(f"{{p{i}}}" if n >> i & 1 else "a" for i in range(6))} for n in range(64)]
    router = table(*deep)
    assert router.stats["visits_worst"] == 127 + 64  # a binary tree of depth 6 and its 64 rules
    with pytest.raises(ValueError, match="could visit 191 nodes and rules, but the limit is 190"):
        table(*deep, visits_max=190)
    with pytest.raises(ValueError, match="too many rules share"):
        table(*({"regex": f".*{n}"} for n in range(5000)))
    hosts = table({"path": "/", "hosts": ["*.a.b", "x.a.b", "*.b"]}, {"path": "/"}, {"path": "/", "hosts": ["*.c"]})
    assert hosts.stats["visits_worst"] == 4 * 3


def test_adding_a_route_fails_when_the_table_exceeds_its_size_limit():
    builder = RouterBuilder(bytes_max=100_000)
    with pytest.raises(ValueError, match="need more than 100000 bytes"):
        for n in range(10_000):
            builder.add(index=n, path=f"/{n}")


def test_router_cannot_be_instantiated_directly_and_stays_usable_after_its_builder_is_freed():
    with pytest.raises(TypeError, match="RouterBuilder"):
        Router()
    builder = RouterBuilder()
    builder.add(index=5, template="/{name}")
    router = builder.build()
    del builder
    gc.collect()
    assert router.match("GET", "h", "/x").params == {"name": b"x"}
    with pytest.raises(ValueError, match="the hash key must be 16 bytes, not 3"):
        RouterBuilder(key=b"abc")
