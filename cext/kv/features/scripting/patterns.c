/* Interruptible replacements for string.find, match, gmatch and gsub (Lua 5.1 reference manual, section 5.4.1).
 *
 * Lua's own matcher recurses without a limit, and cannot be interrupted however long it backtracks. This one limits its
 * depth and regularly calls kvs_script_check, so that the script can yield or be killed. */
#include "interpreter.h"

#define DEPTH_MAX 5000     /* Maximum recursion depth of the matcher (quantifiers and captures). */
#define CHECK_STEPS 65536u /* Steps (about one per byte compared) between checks for yielding or aborting. */
#define OPEN (-1)          /* Value of capture.n for a capture that is not closed yet. */
#define POSITION (-2)      /* Value of capture.n for a position capture, "()". */

typedef struct capture {
    const char *p;
    ptrdiff_t n;
} capture;

typedef struct matcher {
    lua_State *L;
    const char *begin, *end; /* Bounds of the subject string. */
    size_t steps;
    int depth, count;
    capture captures[LUA_MAXCAPTURES];
} matcher;

/* Counts work, so that the script regularly gets the chance to yield or to be killed. */
static void charge(matcher *m, size_t steps)
{
    m->steps += steps;
    if (m->steps >= CHECK_STEPS) {
        m->steps = 0;
        kvs_script_check(m->L);
    }
}

/* --- character classes. As in Lua 5.1, a pattern ends at its first NUL. ------------------------------------------- */

static bool is_between(unsigned char c, char first, char last) { return c >= first && c <= last; }
static bool is_letter(unsigned char c) { return is_between(c, 'a', 'z') || is_between(c, 'A', 'Z'); }
static bool is_alphanumeric(unsigned char c) { return is_letter(c) || is_between(c, '0', '9'); }

/* Returns whether `c` is in the class `name`, such as 'd' for %d, in the "C" locale. A capital letter negates the
 * class, and a name that is no class stands for itself. */
static bool in_named_class(unsigned char c, unsigned char name)
{
    bool found;
    switch (fc_ascii_lower((char)name)) {
    case 'a':
        found = is_letter(c);
        break;
    case 'c':
        found = c < ' ' || c == 0x7f;
        break;
    case 'd':
        found = is_between(c, '0', '9');
        break;
    case 'l':
        found = is_between(c, 'a', 'z');
        break;
    case 'p':
        found = is_between(c, '!', '~') && !is_alphanumeric(c);
        break;
    case 's':
        found = c == ' ' || is_between(c, '\t', '\r');
        break;
    case 'u':
        found = is_between(c, 'A', 'Z');
        break;
    case 'w':
        found = is_alphanumeric(c);
        break;
    case 'x':
        found = fc_hex_value((char)c) >= 0;
        break;
    case 'z':
        found = c == 0;
        break;
    default:
        return c == name;
    }
    bool is_negated = !is_between(name, 'a', 'z');
    return found != is_negated;
}

/* Returns whether `c` matches a [set]. `p` points after the "[", and `close` at the "]". */
static bool in_set(unsigned char c, const unsigned char *p, const unsigned char *close)
{
    bool negated = *p == '^';
    bool found = false;
    if (negated)
        p++;
    while (p < close && !found) {
        if (*p == '%') {
            found = in_named_class(c, p[1]);
            p += 2;
        } else if (p[1] == '-' && p + 2 < close) {
            found = p[0] <= c && c <= p[2];
            p += 3;
        } else {
            found = *p == c;
            p++;
        }
    }
    return found != negated;
}

/* Returns the class that starts at `p`: a character, ".", an escape or a set. */
static fc_slice read_class(matcher *m, const char *p)
{
    size_t length = *p == '%' ? 2 : 1;
    if (*p == '%' && !p[1])
        luaL_error(m->L, "malformed pattern (ends with '%%')");
    if (*p == '[') {
        size_t first = p[1] == '^' ? 2 : 1; /* A "]" that comes first in a set is a literal character. */
        length = first;
        while (p[length] != ']' || length == first) {
            if (!p[length])
                luaL_error(m->L, "malformed pattern (missing ']')");
            bool is_escape = p[length] == '%' && p[length + 1];
            length += is_escape ? 2 : 1;
        }
        length++;
    }
    charge(m, length);
    return (fc_slice){p, length};
}

/* Returns whether `c` matches one pattern item: a literal character or ".", a named class such as "%a", or a set such
 * as "[a-z]". */
static bool in_class(matcher *m, char c, fc_slice class)
{
    const unsigned char *p = (const unsigned char *)class.p;
    charge(m, class.n); /* A long set takes longer to test, so it counts as more steps. */
    if (class.n == 1)
        return *p == '.' || *p == (unsigned char)c;
    if (*p == '%')
        return in_named_class((unsigned char)c, p[1]);
    return in_set((unsigned char)c, p + 1, p + class.n - 1);
}

static bool accepts(matcher *m, const char *s, fc_slice class) { return s < m->end && in_class(m, *s, class); }

/* --- matching. Each function returns the end of what it matched at `s`, or NULL. ---------------------------------- */

static const char *match(matcher *m, const char *s, const char *p);

/* Matches %bxy, a balanced run from x to y, at `s`. `pair` points at x. Returns the end of the match, or NULL. */
static const char *match_balanced(matcher *m, const char *s, const char *pair)
{
    if (!pair[0] || !pair[1])
        luaL_error(m->L, "unbalanced pattern");
    if (s == m->end || *s != pair[0])
        return NULL;
    size_t depth = 1;
    for (s++; s < m->end; s++) {
        if (*s == pair[1]) {
            depth--;
            if (depth == 0)
                return s + 1;
        } else if (*s == pair[0]) {
            depth++;
        }
        charge(m, 1);
    }
    return NULL;
}

/* Matches a back-reference, %1 to %9, at `s`. Returns the end of the match, or NULL. */
static const char *match_repeated_capture(matcher *m, const char *s, int index)
{
    if (index < 0 || index >= m->count || m->captures[index].n == OPEN)
        luaL_error(m->L, "invalid capture index");
    capture c = m->captures[index];
    if (c.n == POSITION || c.n > m->end - s) /* A position capture has no text to match. */
        return NULL;
    charge(m, (size_t)c.n + 1);
    return memcmp(s, c.p, (size_t)c.n) == 0 ? s + c.n : NULL;
}

/* Opens the capture whose "(" is at `p`, then matches the rest of the pattern. Removes the capture if that fails. */
static const char *open_capture(matcher *m, const char *s, const char *p)
{
    if (m->count == LUA_MAXCAPTURES)
        luaL_error(m->L, "too many captures");
    bool is_position = p[1] == ')';
    m->captures[m->count++] = (capture){s, is_position ? POSITION : OPEN};
    const char *end = match(m, s, p + (is_position ? 2 : 1));
    if (!end)
        m->count--;
    return end;
}

/* Closes the innermost open capture at the ")" at `p`, then matches the rest of the pattern. Reopens the capture if
 * that fails. */
static const char *close_capture(matcher *m, const char *s, const char *p)
{
    int index = m->count - 1;
    while (index >= 0 && m->captures[index].n != OPEN)
        index--;
    if (index < 0)
        luaL_error(m->L, "invalid pattern capture");
    m->captures[index].n = s - m->captures[index].p;
    const char *end = match(m, s, p + 1);
    if (!end)
        m->captures[index].n = OPEN;
    return end;
}

/* Matches a character class with the quantifier "*", "+" or "-", then the rest of the pattern. Returns the end of the
 * match, or NULL. */
static const char *match_from_repetition(matcher *m, const char *s, fc_slice class)
{
    char quantifier = class.p[class.n];
    const char *rest = class.p + class.n + 1;
    if (quantifier == '-') { /* The shortest repetition wins. */
        for (;; s++) {
            const char *end = match(m, s, rest);
            if (end || !accepts(m, s, class))
                return end;
        }
    }
    /* The longest repetition wins, so take as many characters as possible and then back off one at a time. */
    ptrdiff_t least = quantifier == '+' ? 1 : 0;
    ptrdiff_t count = 0;
    while (accepts(m, s + count, class))
        count++;
    for (; count >= least; count--) {
        const char *end = match(m, s + count, rest);
        if (end)
            return end;
    }
    return NULL;
}

/* Matches the frontier pattern %f[set] at `s`. `*p` points at the "[" and is advanced past the set. */
static const char *match_frontier(matcher *m, const char *s, const char **p)
{
    if (**p != '[')
        luaL_error(m->L, "missing '[' after '%%f' in pattern");
    fc_slice set = read_class(m, *p);
    *p += set.n;
    char previous = s > m->begin ? s[-1] : 0;
    char current = s < m->end ? *s : 0;
    bool enters_set = !in_class(m, previous, set) && in_class(m, current, set);
    return enters_set ? s : NULL;
}

/* Matches the pattern `p` against the subject at `s`, and returns the end of the match, or NULL. Items that may need
 * backtracking recurse through `match`. */
static const char *match_items(matcher *m, const char *s, const char *p)
{
    while (s && *p) {
        char escaped = *p == '%' ? p[1] : 0;
        if (*p == '(')
            return open_capture(m, s, p);
        if (*p == ')')
            return close_capture(m, s, p);
        if (*p == '$' && !p[1])
            return s == m->end ? s : NULL;
        if (escaped == 'b') { /* %bxy matches from an x to its balancing y. */
            s = match_balanced(m, s, p + 2);
            p += 4;
        } else if (escaped == 'f') { /* %f[set] matches the position at which characters of the set begin. */
            p += 2;
            s = match_frontier(m, s, &p);
        } else if (escaped >= '0' && escaped <= '9') { /* %1 to %9 match the text of an earlier capture again. */
            s = match_repeated_capture(m, s, escaped - '1');
            p += 2;
        } else {
            fc_slice class = read_class(m, p);
            p += class.n;
            if (*p == '*' || *p == '+' || *p == '-')
                return match_from_repetition(m, s, class);
            bool accepted = accepts(m, s, class);
            if (*p != '?') {
                s = accepted ? s + 1 : NULL;
                continue;
            }
            p++;
            /* For "?", first try with the character. If that fails, the loop continues without it. */
            const char *end = accepted ? match(m, s + 1, p) : NULL;
            if (end)
                return end;
        }
    }
    return s;
}

/* Matches the pattern `p` at `s` within the limit on recursion. Returns the end of the match, or NULL. */
static const char *match(matcher *m, const char *s, const char *p)
{
    m->depth++;
    if (m->depth > DEPTH_MAX)
        luaL_error(m->L, "pattern too complex");
    charge(m, 1);
    s = match_items(m, s, p);
    m->depth--;
    return s;
}

/* Returns the first match at or after `from`, or only at `from` if `anchored`. Returns a NULL slice if there is
 * none. */
static fc_slice search(matcher *m, const char *from, const char *pattern, bool anchored)
{
    for (; from <= m->end; from++) {
        m->count = 0;
        const char *end = match(m, from, pattern);
        if (end)
            return (fc_slice){from, (size_t)(end - from)};
        if (anchored)
            break;
    }
    return (fc_slice){NULL, 0};
}

/* --- the library functions ---------------------------------------------------------------------------------------- */

static void begin(matcher *m, lua_State *L, int subject)
{
    size_t n;
    m->L = L;
    m->begin = luaL_checklstring(L, subject, &n);
    m->end = m->begin + n;
    m->steps = 0;
    m->depth = 0;
    m->count = 0;
}

/* Pushes capture `index` onto the Lua stack. If the pattern has no captures, capture 0 is the whole match. */
static void push_capture(matcher *m, int index, fc_slice whole)
{
    if (index > 0 && index >= m->count)
        luaL_error(m->L, "invalid capture index");
    capture c = m->count ? m->captures[index] : (capture){whole.p, (ptrdiff_t)whole.n};
    if (c.n == OPEN)
        luaL_error(m->L, "unfinished capture");
    if (c.n == POSITION) {
        lua_pushinteger(m->L, c.p - m->begin + 1);
    } else {
        charge(m, (size_t)c.n);
        lua_pushlstring(m->L, c.p, (size_t)c.n);
    }
}

/* Pushes the captures and returns their number. If the pattern has none and `at_least` is 1, pushes the whole match. */
static int push_captures(matcher *m, fc_slice whole, int at_least)
{
    int count = m->count > at_least ? m->count : at_least;
    luaL_checkstack(m->L, count, "too many captures");
    for (int i = 0; i < count; i++)
        push_capture(m, i, whole);
    return count;
}

/* Returns the place in the subject that is nearest to a Lua position, which counts from the end if it is negative. */
static const char *locate(const matcher *m, lua_Integer position)
{
    lua_Integer length = m->end - m->begin;
    lua_Integer offset = position < 0 ? position + length : position - 1;
    if (offset < 0)
        return m->begin;
    return offset > length ? m->end : m->begin + offset;
}

/* Implements string.find if `find` is set, and otherwise string.match. A pattern without special characters lets
 * string.find use a plain search. */
static int find_or_match(lua_State *L, bool find)
{
    matcher m;
    fc_slice pattern;
    begin(&m, L, /*subject=*/1);
    pattern.p = luaL_checklstring(L, 2, &pattern.n);
    const char *from = locate(&m, luaL_optinteger(L, 3, 1));
    bool anchored = *pattern.p == '^';
    /* Lua argument 4 of string.find asks for a plain search. */
    bool plain = find && (lua_toboolean(L, 4) || !strpbrk(pattern.p, "$%(*+-.?[^"));
    fc_slice found;
    if (plain)
        found = (fc_slice){memmem(from, (size_t)(m.end - from), pattern.p, pattern.n), pattern.n};
    else
        found = search(&m, from, pattern.p + anchored, anchored);
    if (!found.p) {
        lua_pushnil(L);
        return 1;
    }
    if (!find)
        return push_captures(&m, found, /*at_least=*/1);
    /* string.find returns the first and last position of the match, counted from 1, and then the captures. */
    lua_pushinteger(L, found.p - m.begin + 1);
    lua_pushinteger(L, found.p + found.n - m.begin);
    return 2 + push_captures(&m, found, /*at_least=*/0);
}

static int string_find(lua_State *L) { return find_or_match(L, /*find=*/true); }
static int string_match(lua_State *L) { return find_or_match(L, /*find=*/false); }

/* The iterator of string.gmatch. Its upvalues are the subject string, the pattern and the offset at which to
 * continue. */
static int next_match(lua_State *L)
{
    matcher m;
    begin(&m, L, lua_upvalueindex(1));
    const char *pattern = lua_tostring(L, lua_upvalueindex(2));
    const char *from = m.begin + lua_tointeger(L, lua_upvalueindex(3));
    fc_slice found = search(&m, from, pattern, /*anchored=*/false);
    if (!found.p)
        return 0;
    size_t step = found.n ? found.n : 1; /* An empty match must not be found again. */
    lua_pushinteger(L, found.p + step - m.begin);
    lua_replace(L, lua_upvalueindex(3));
    return push_captures(&m, found, /*at_least=*/1);
}

/* Implements string.gmatch, which returns next_match as a closure over the subject, the pattern and the offset 0. */
static int string_gmatch(lua_State *L)
{
    luaL_checkstring(L, 1);
    luaL_checkstring(L, 2);
    lua_settop(L, 2);
    lua_pushinteger(L, 0);
    lua_pushcclosure(L, next_match, 3);
    return 1;
}

/* Appends gsub's replacement string (Lua argument 3) to `result`, expanding %0 to %9. */
static void add_template(matcher *m, luaL_Buffer *result, fc_slice whole)
{
    size_t length;
    const char *template = lua_tolstring(m->L, 3, &length);
    for (const char *p = template; p < template + length; p++) {
        bool escaped = *p == '%';
        if (escaped)
            p++;
        charge(m, 1);
        if (!escaped || *p < '0' || *p > '9') {
            luaL_addchar(result, *p);
        } else if (*p == '0') {
            luaL_addlstring(result, whole.p, whole.n);
        } else {
            push_capture(m, *p - '1', whole);
            luaL_addvalue(result);
        }
    }
}

/* Appends the replacement that gsub's table or function (Lua argument 3) gives for the match. */
static void add_looked_up(matcher *m, luaL_Buffer *result, fc_slice whole)
{
    lua_State *L = m->L;
    /* Check explicitly: a replacement function written in C never triggers Lua's instruction hook. */
    kvs_script_check(L);
    if (lua_istable(L, 3)) {
        push_capture(m, 0, whole);
        lua_gettable(L, 3);
    } else {
        lua_pushvalue(L, 3);
        int captures = push_captures(m, whole, /*at_least=*/1);
        lua_call(L, captures, 1);
    }
    if (lua_isstring(L, -1)) {
        luaL_addvalue(result);
    } else if (lua_toboolean(L, -1)) {
        luaL_error(L, "invalid replacement value (a %s)", luaL_typename(L, -1));
    } else { /* nil or false keeps the matched text. */
        lua_pop(L, 1);
        luaL_addlstring(result, whole.p, whole.n);
    }
}

/* Implements string.gsub(subject, pattern, replacement [, limit]), which returns the new string and the number of
 * matches. */
static int string_gsub(lua_State *L)
{
    matcher m;
    luaL_Buffer result;
    begin(&m, L, /*subject=*/1);
    const char *pattern = luaL_checkstring(L, 2);
    const char *copied_to = m.begin;
    const char *from = m.begin;
    lua_Integer count = 0;
    lua_Integer limit = lua_isnoneornil(L, 4) ? PTRDIFF_MAX : luaL_checkint(L, 4);
    bool anchored = *pattern == '^';
    bool is_template = lua_isstring(L, 3);
    luaL_argcheck(L, is_template || lua_istable(L, 3) || lua_isfunction(L, 3), 3, "string/function/table expected");
    if (anchored && limit > 1)
        limit = 1;
    luaL_buffinit(L, &result);
    for (; count < limit; count++) {
        fc_slice found = search(&m, from, pattern + anchored, anchored);
        if (!found.p)
            break;
        luaL_addlstring(&result, copied_to, (size_t)(found.p - copied_to));
        if (is_template)
            add_template(&m, &result, found);
        else
            add_looked_up(&m, &result, found);
        copied_to = found.p + found.n;
        from = found.n ? copied_to : copied_to + 1; /* An empty match must not be found again. */
    }
    luaL_addlstring(&result, copied_to, (size_t)(m.end - copied_to));
    luaL_pushresult(&result);
    lua_pushinteger(L, count);
    return 2;
}

const luaL_Reg kvs_script_pattern_functions[] = {
    {"find", string_find}, {"match", string_match}, {"gmatch", string_gmatch}, {"gsub", string_gsub}, {NULL, NULL}};
