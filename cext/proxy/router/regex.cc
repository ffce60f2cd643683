#include <algorithm>
#include <cstdio>
#include <memory>
#include <string>

#include <re2/re2.h>

extern "C" {
#include "fc/proxy/regex.h"
}

namespace
{

using re2::StringPiece;

/* A longer literal prefix is truncated. */
constexpr int LITERAL_MAX = 256;
/* RE2 finds no prefix if the DFA states along it do not fit, and the prefix decides a route's precedence. This budget
 * holds them for the largest program that we accept. RE2 allocates only what it uses. */
constexpr int64_t ANALYSIS_MEMORY_MAX = int64_t{1} << 30;

struct Regex : fc_regex {
    RE2 engine;
    std::string prefix;

    Regex(StringPiece source, const RE2::Options &options) : fc_regex(), engine(source, options) {}
};

const RE2 &engine_of(const fc_regex *re) { return static_cast<const Regex *>(re)->engine; }
fc_slice slice_of(const std::string &text) { return {text.data(), text.size()}; }
bool is_upper_case(int c) { return c >= 'A' && c <= 'Z'; }

RE2::Options byte_options(bool dot_all)
{
    RE2::Options options(RE2::Latin1);
    options.set_dot_nl(dot_all);
    options.set_log_errors(false);
    options.set_max_mem(FC_REGEX_MEMORY_MAX);
    return options;
}

/* Return the bytes with which every match starts: those that the smallest and the largest possible match share. */
std::string find_prefix(const RE2 &original)
{
    RE2::Options options = original.options();
    options.set_max_mem(ANALYSIS_MEMORY_MAX);
    RE2 engine(original.pattern(), options);
    std::string min, max;
    if (!engine.PossibleMatchRange(&min, &max, LITERAL_MAX))
        return "";
    size_t n = std::mismatch(min.begin(), min.end(), max.begin(), max.end()).first - min.begin();
    std::string prefix = min.substr(0, n);
    /* RE2 rounds an unbounded maximum up, so that of "/a/.*" is "/a0". The same holds for the range of the first n + 1
     * bytes only if all matches share those bytes. */
    if (n < LITERAL_MAX && engine.PossibleMatchRange(&min, &max, (int)n + 1) && min.size() == n + 1 &&
        max == prefix + (char)(min[n] + 1))
        return min;
    return prefix;
}

std::unique_ptr<Regex> compile(StringPiece pattern, bool dot_all, char *error)
{
    auto re = std::make_unique<Regex>(pattern, byte_options(dot_all));
    if (!re->engine.ok()) {
        /* RE2 appends a part of the pattern after a colon. The pattern may be a secret. */
        const std::string &reason = re->engine.error();
        snprintf(error, FC_REGEX_ERROR_MAX, "%s", reason.substr(0, reason.find(": ")).c_str());
        return nullptr;
    }
    re->groups = (uint32_t)re->engine.NumberOfCapturingGroups();
    if (re->groups > FC_REGEX_GROUPS_MAX) {
        snprintf(error, FC_REGEX_ERROR_MAX, "%u capturing groups exceed the limit of %u (use (?:...) instead)",
                 re->groups, FC_REGEX_GROUPS_MAX);
        return nullptr;
    }
    re->pattern = slice_of(re->engine.pattern());
    std::fill_n(re->names, re->groups, fc_slice{"", 0});
    for (const auto &[number, name] : re->engine.CapturingGroupNames())
        re->names[number - 1] = slice_of(name);
    return re;
}

/* Prepares a pattern for RE2, token by token. */
struct Rewriter {
    /* Make literal letters match in either case. The flag (?i) would also change character classes: [A-Z] would match
     * too much, and [^A-Z] too little. */
    bool ignores_literal_case;
    std::string pattern{};
    bool has_upper_case = false, ends_with_slash = false, omits_minimum = false;

    void append(StringPiece rest)
    {
        static const RE2 token(R"(\\Q(.*?)(?:\\E|$))"                                              /* quoted text */
                               R"(|(\(\?(?:P?<[^>]*>|[\w-]*[:)])|\{[\d,]+\}|\\[AbBz]|[()|*+?^$]))" /* operator */
                               R"(|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^]])*\])"                          /* character class */
                               R"(|\\[pPx]\{[^}]*\}|\\[pP].|\\x..|\\[0-7]{1,3}|\\.|.)",
                               byte_options(true));
        for (StringPiece found[3]; token.Match(rest, 0, rest.size(), RE2::ANCHOR_START, found, 3);
             rest.remove_prefix(found[0].size())) {
            if (found[1].data())
                append_quoted(found[1]);
            else if (found[2].data())
                append_operator(found[0]);
            else if (ignores_literal_case)
                append_atom(found[0]);
            else
                pattern.append(found[0].data(), found[0].size());
        }
    }

    void append_quoted(StringPiece text)
    {
        pattern += R"(\Q\E)"; /* Keeps the text from becoming part of the token before it, as in a{\Q2\E}. */
        append(RE2::QuoteMeta(text));
    }

    void append_operator(StringPiece name)
    {
        omits_minimum |= name.substr(0, 2) == "{,";
        /* RE2 2022-06 merges alternatives of one character into a class, and drops the A of [a-c]|[aA] while it does.
         * It does not merge an alternative that ends with an empty group. */
        if (name == "|")
            pattern += "(?:)";
        pattern.append(name.data(), name.size());
    }

    /* Append a literal or a character class. */
    void append_atom(StringPiece atom)
    {
        std::string min(atom), max = min;
        bool is_literal = (atom.size() == 1 || RE2(atom, byte_options(true)).PossibleMatchRange(&min, &max, 2)) &&
                          min.size() == 1 && min == max;
        int c = is_literal ? min[0] : 0;
        has_upper_case |= is_upper_case(c);
        ends_with_slash = c == '/';
        if (is_upper_case(c & ~0x20))
            pattern += {'[', (char)(c & ~0x20), (char)(c | 0x20), ']'};
        else
            pattern.append(atom.data(), atom.size());
    }
};

} // namespace

fc_regex *fc_regex_new(fc_slice pattern, bool dot_all, char error[FC_REGEX_ERROR_MAX])
{
    if (std::any_of(pattern.p, pattern.p + pattern.n, [](char c) { return c & 0x80; })) {
        snprintf(error, FC_REGEX_ERROR_MAX, "non-ASCII characters must be written as \\xNN bytes");
        return nullptr;
    }
    Rewriter rewriter{false};
    rewriter.append({pattern.p, pattern.n});
    /* Python reads {,6} as a repetition, and RE2 as text. A protected route would then match nothing. */
    if (rewriter.omits_minimum) {
        snprintf(error, FC_REGEX_ERROR_MAX, "a repetition needs its minimum: write {0,n} instead of {,n}");
        return nullptr;
    }
    auto re = compile(rewriter.pattern, dot_all, error);
    if (re) {
        re->prefix = find_prefix(re->engine);
        re->literal = slice_of(re->prefix);
    }
    return re.release();
}

fc_regex *fc_regex_ignoring_literal_case(const fc_regex *original, char error[FC_REGEX_ERROR_MAX])
{
    Rewriter twin{true};
    twin.append(engine_of(original).pattern());
    auto re = compile(twin.pattern, engine_of(original).options().dot_nl(), error);
    if (re) {
        for (size_t i = 0; i < original->literal.n; i++)
            re->prefix += (char)(original->literal.p[i] | (is_upper_case(original->literal.p[i]) ? 0x20 : 0));
        re->literal = slice_of(re->prefix);
        re->has_upper_case = twin.has_upper_case;
        re->ends_with_slash = twin.ends_with_slash;
    }
    return re.release();
}

void fc_regex_free(fc_regex *re) { delete static_cast<Regex *>(re); }

bool fc_regex_matches(const fc_regex *re, fc_slice text, fc_slice *captures)
{
    StringPiece found[FC_REGEX_GROUPS_MAX + 1];
    uint32_t n = captures ? re->groups + 1 : 0;
    if (!engine_of(re).Match({text.p, text.n}, 0, text.n, RE2::ANCHOR_BOTH, found, (int)n))
        return false;
    for (uint32_t i = 1; i < n; i++)
        captures[i - 1] = {found[i].data(), found[i].size()};
    return true;
}
