"""Applies JSON Pointer (RFC 6901) operations to a JSON document (RFC 8259), without holding the GIL.

Numbers and strings keep their exact text. The document is parsed into a tree whose nodes point into that text, and each
pointer takes one pass over the tree, so the cost is linear in the document's size whatever its shape.

All operations read a pointer in the same way. At an array, an index or `-` selects one element. Any other token applies
to every element, at any depth of nested arrays.
"""

cimport cython
from cpython.unicode cimport PyUnicode_4BYTE_KIND, PyUnicode_FromKindAndData
from libc.stdint cimport SIZE_MAX, int64_t, uint8_t, uint32_t
from libc.stdlib cimport qsort
from libc.string cimport memcmp, memcpy, strchr

import json
import re


cdef extern from "Python.h":
    void *PyUnicode_AsUCS4(object text, void *buffer, Py_ssize_t length, int copy_null) except NULL
    # These two macros only read constant tables, so they are safe without the GIL.
    uint32_t Py_UNICODE_TOLOWER(uint32_t character) nogil
    uint32_t Py_UNICODE_TOUPPER(uint32_t character) nogil


cdef extern from "fc/base/arena.h" nogil:
    ctypedef struct fc_arena:
        pass

    void fc_arena_init(fc_arena *arena, size_t max)
    void *fc_arena_array(fc_arena *arena, size_t count, size_t size)
    void fc_arena_free(fc_arena *arena)


cdef enum:
    DEPTH_MAX = 512
    # The work that may block the event loop, in characters times passes over them. Parsing and writing a document costs
    # as much as PARSE_PASSES pointers. This allows 6 KB with one pointer.
    INLINE_WORK_MAX = 7 * 6144
    PARSE_PASSES = 6
    NOT_AN_INDEX = -1
    AFTER_LAST = -2  # The JSON Pointer token `-`, which means the position after an array's last element.

cdef enum:  # Values of Node.kind.
    SCALAR, NULL_VALUE, ARRAY, OBJECT

# Flags that mark the nodes to keep when a document is reduced to selected fields. WHOLE marks a selected value, and
# ON_PATH an object or array that leads to one.
cdef enum:
    ON_PATH = 1
    WHOLE = 2

cdef enum Action:
    PROJECT, REMOVE, RENAME, SET


cdef struct Text:
    const uint32_t *start  # The characters of the text, as an array of `length` Unicode code points.
    size_t length


cdef struct Name:
    Text quoted
    Text decoded


cdef struct Node:
    Text text  # Source text of a scalar.
    const Name *name  # The member name of this value, or NULL if its parent is not a JSON object.
    Node *first
    Node *next
    uint8_t kind
    uint8_t projected


cdef struct Token:
    const Name *name
    int64_t index
    # A JSON object whose keys are the accepted capitalizations of `name`, or NULL to accept all. Rejecting the others
    # stops a client from bypassing a rule for "admin" by sending "Admin" to a case-insensitive upstream.
    const Node *spellings


cdef struct Operation:
    Action action
    Token *tokens
    size_t length
    const Name *new_name
    const Node *value


cdef object INDEX = re.compile(r"0|[1-9][0-9]{0,17}")


class TooLargeError(ValueError):
    """A body exceeds a size limit."""


def split_pointer(str pointer):
    """Return the decoded tokens of a JSON Pointer."""
    return tuple([token.replace("~1", "/").replace("~0", "~") for token in pointer.split("/")[1:]])


cdef str to_str(Text text):
    return PyUnicode_FromKindAndData(PyUnicode_4BYTE_KIND, text.start, text.length)


cdef int fail(const char *message, const Name *name) except -1 with gil:
    if name == NULL:
        raise ValueError(message.decode())
    raise ValueError(f"{to_str(name.decoded)!r} {message.decode()}")


cdef int fail_out_of_memory() except -1 with gil:
    raise MemoryError


@cython.final
@cython.internal
cdef class Tree:
    """Parses and edits JSON documents. Its arena owns the parsed nodes and the source text that they point into."""

    cdef fc_arena arena
    # Start of the JSON text being parsed. The text ends with NUL, which is invalid in JSON, so the parser stops there
    # without bounds checks.
    cdef const uint32_t *start
    cdef const uint32_t *at
    cdef size_t length  # Upper bound on the serialized length.
    cdef size_t length_max

    def __cinit__(self):
        fc_arena_init(&self.arena, SIZE_MAX // 2)

    def __dealloc__(self):
        fc_arena_free(&self.arena)

    cdef void *allocate(self, size_t count, size_t size) except NULL nogil:
        cdef void *memory = fc_arena_array(&self.arena, count, size)
        if memory == NULL:
            fail_out_of_memory()
        return memory

    # --- parsing ---

    cdef Node *parse(self, str text) except NULL:
        """Copy `text` into the arena, at 4 bytes per character, and parse it. Raises ValueError unless it is JSON."""
        cdef size_t length = len(text)
        cdef Node *root
        cdef bint append_nul = True
        self.start = <uint32_t *>PyUnicode_AsUCS4(text, self.allocate(length + 1, 4), length + 1, append_nul)
        self.at = self.start
        self.length += length
        with nogil:
            root = self.parse_value(0)
            # Only whitespace may follow. The position tells the final NUL from one inside the text.
            if self.peek() != 0 or self.at != self.start + length:
                self.fail_syntax()
        return root

    cdef int fail_syntax(self) except -1 with gil:
        raise ValueError(f"JSON syntax error at character {self.at - self.start + 1}")

    cdef inline uint32_t peek(self) noexcept nogil:
        """Skip whitespace, and return the next character."""
        while self.at[0] == c' ' or self.at[0] == c'\n' or self.at[0] == c'\r' or self.at[0] == c'\t':
            self.at += 1
        return self.at[0]

    cdef inline bint accept(self, uint32_t character) noexcept nogil:
        if self.at[0] != character:
            return False
        self.at += 1
        return True

    cdef inline int expect(self, uint32_t character) except -1 nogil:
        self.peek()
        return 0 if self.accept(character) else self.fail_syntax()

    cdef Node *parse_value(self, int depth) except NULL nogil:
        """Parse the next value. A new node is zeroed, so its kind is SCALAR unless it is set here."""
        cdef Node *node = <Node *>self.allocate(1, sizeof(Node))
        cdef uint32_t first = self.peek()
        node.text.start = self.at
        if first == c'[' or first == c'{':
            node.kind = ARRAY if first == c'[' else OBJECT
            self.parse_children(node, depth + 1)
        elif first == c'"':
            self.skip_string()
        elif first == c'n':
            node.kind = NULL_VALUE
            self.skip_word(b"null")
        elif first == c't':
            self.skip_word(b"true")
        elif first == c'f':
            self.skip_word(b"false")
        else:
            self.skip_number()
        node.text.length = self.at - node.text.start
        return node

    cdef int parse_children(self, Node *parent, int depth) except -1 nogil:
        """Parse an array or an object from bracket to bracket, and link its children to `parent` in their order."""
        cdef uint32_t closing = c']' if parent.kind == ARRAY else c'}'
        cdef Node **link = &parent.first
        cdef const Name *name = NULL
        cdef size_t count = 0
        if depth > DEPTH_MAX:
            fail(b"the document is nested too deeply", NULL)
        self.at += 1
        while self.peek() != closing:
            if count:
                self.expect(c',')
            if parent.kind == OBJECT:
                name = self.parse_name()
                self.expect(c':')
            link[0] = self.parse_value(depth)
            link[0].name = name
            link = &link[0].next
            count += 1
        self.at += 1
        if parent.kind == OBJECT and count > 1:
            return self.reject_duplicates(parent, count)
        return 0

    cdef int reject_duplicates(self, const Node *parent, size_t count) except -1 nogil:
        """Raise ValueError if two of the `count` members of the JSON object `parent` have the same name.

        Duplicates are unsafe because parsers disagree on which one wins. They are found by sorting, because an attacker
        could slow down a hash table with colliding names.
        """
        cdef const Name **names = <const Name **>self.allocate(count, sizeof(Name *))
        cdef const Node *member = parent.first
        cdef size_t i
        for i in range(count):
            names[i] = member.name
            member = member.next
        qsort(names, count, sizeof(Name *), compare_names)
        for i in range(1, count):
            if is_same(names[i - 1], names[i]):
                fail(b"a JSON object has a duplicate member name", NULL)
        return 0

    cdef const Name *parse_name(self) except NULL nogil:
        """Parse a member name. It is kept as written for the output, and without quotes and escapes for comparison."""
        cdef Name *name = <Name *>self.allocate(1, sizeof(Name))
        self.peek()  # This skips whitespace.
        name.quoted.start = self.at
        cdef bint has_escapes = self.skip_string()
        name.quoted.length = self.at - name.quoted.start
        name.decoded.start = name.quoted.start + 1
        name.decoded.length = name.quoted.length - 2
        if has_escapes:
            name.decoded = unescape(name.decoded, <uint32_t *>self.allocate(name.decoded.length, sizeof(uint32_t)))
        return name

    cdef int skip_string(self) except -1 nogil:
        """Advance past a JSON string, validating it, and return whether it contains backslash escapes."""
        cdef bint has_escapes = False
        self.expect(c'"')
        while not self.accept(c'"'):
            if self.accept(c'\\'):
                has_escapes = True
                if self.at[0] == c'u' and read_hex(self.at + 1) >= 0:
                    self.at += 4  # With the step at the end of the loop, this skips "u" and the four digits.
                elif not short_escape(self.at[0]):
                    self.fail_syntax()
            elif self.at[0] < 0x20:  # Control characters must be escaped. This also catches the final NUL.
                self.fail_syntax()
            self.at += 1
        return has_escapes

    cdef int skip_word(self, const char *word) except -1 nogil:
        while word[0]:
            if not self.accept(word[0]):
                self.fail_syntax()
            word += 1
        return 0

    cdef int skip_number(self) except -1 nogil:
        """Advance past a JSON number (RFC 8259, section 6), validating its sign, digits, fraction and exponent."""
        self.accept(c'-')
        if not self.accept(c'0'):
            self.skip_digits()
        if self.accept(c'.'):
            self.skip_digits()
        if self.accept(c'e') or self.accept(c'E'):
            if not self.accept(c'+'):
                self.accept(c'-')
            self.skip_digits()
        return 0

    cdef int skip_digits(self) except -1 nogil:
        cdef const uint32_t *first = self.at
        while c'0' <= self.at[0] <= c'9':
            self.at += 1
        return 0 if self.at != first else self.fail_syntax()

    # --- operations ---

    cdef int apply(self, const Operation *operation, size_t position, Node *node) except -1 nogil:
        """Apply `operation` to each value below `node` that its JSON Pointer selects.

        `position` is the index of the first pointer segment that has not been followed yet.
        """
        cdef const Token *token = &operation.tokens[position]
        cdef Node *element = node.first
        # The `project` operation drops everything except the selected fields. Mark this node as kept, because it is on
        # the path to such a field. This applies to objects, arrays and null, but not to other scalars.
        if operation.action == PROJECT and node.kind != SCALAR:
            node.projected |= ON_PATH
        # A member name that meets an array applies to each element. A scalar has no members, so it is skipped, except
        # by `set`, which must report it.
        if node.kind == ARRAY and token.index == NOT_AN_INDEX:
            while element != NULL:
                if element.kind != SCALAR or operation.action == SET:
                    self.apply(operation, position, element)
                element = element.next
            return 0
        cdef Node **link = find_child(node, token)
        if link == NULL or link[0] == NULL:
            if operation.action != SET:
                return 0
            if position + 1 < operation.length and node.kind != OBJECT:
                fail(b"does not exist, and cannot be created because its parent is not a JSON object", token.name)
            if link == NULL:
                fail(b"is not a member or element; nothing can be set there", token.name)
            # `set` creates what is missing as an empty object, whose text "{}" has 2 characters.
            link[0] = self.add_node(token.name if node.kind == OBJECT else NULL, 2)
            link[0].kind = OBJECT
        if position + 1 < operation.length:
            self.apply(operation, position + 1, link[0])
        elif operation.action == PROJECT:
            link[0].projected |= WHOLE
        elif operation.action == REMOVE:
            link[0] = link[0].next
        elif operation.action == SET:
            self.grow(operation.value.text.length)
            self.copy_value(link[0], operation.value)
        elif node.kind == OBJECT:  # The action is RENAME, and only the members of an object have names.
            self.rename(node, link, operation.new_name)
        return 0

    cdef int rename(self, Node *parent, Node **link, const Name *name) except -1 nogil:
        """Rename the member `link[0]` of the JSON object `parent` to `name`.

        If a member called `name` exists, the renamed one replaces it. Otherwise the renamed one becomes the last
        member.
        """
        cdef Node *member = link[0]
        self.grow(name.quoted.length)
        # Unlink the member. Then link it in place of the one called `name`, or else at the end.
        link[0] = member.next
        link = find_member(parent, name)
        member.name = name
        member.next = NULL if link[0] == NULL else link[0].next
        link[0] = member
        return 0

    cdef int copy_value(self, Node *target, const Node *source) except -1 nogil:
        """Deep-copy the JSON value `source` into `target`, so that later edits of `target` do not affect `source`."""
        cdef Node **link = &target.first
        target.kind = source.kind
        target.text = source.text
        target.first = NULL
        source = source.first
        while source != NULL:
            link[0] = <Node *>self.allocate(1, sizeof(Node))
            link[0].name = source.name
            self.copy_value(link[0], source)
            link = &link[0].next
            source = source.next
        return 0

    cdef Node *add_node(self, const Name *name, size_t value_length) except NULL nogil:
        """Allocate a node, and count the characters that it adds to the output against the limit."""
        cdef size_t length = value_length + 1  # The value is followed by a comma, and a name by a colon.
        if name != NULL:
            length += name.quoted.length + 1
        self.grow(length)
        cdef Node *node = <Node *>self.allocate(1, sizeof(Node))
        node.name = name
        return node

    cdef inline int grow(self, size_t length) except -1 nogil:
        self.length += length
        return 0 if self.length <= self.length_max else self.fail_too_large()

    cdef int fail_too_large(self) except -1 with gil:
        raise TooLargeError(f"the transformed body must not exceed {self.length_max} characters")


cdef int compare_names(const void *left, const void *right) noexcept nogil:
    cdef Text first = (<const Name **>left)[0].decoded
    cdef Text second = (<const Name **>right)[0].decoded
    if first.length != second.length:
        return -1 if first.length < second.length else 1
    return memcmp(first.start, second.start, first.length * 4)


cdef inline bint is_same(const Name *first, const Name *second) noexcept nogil:
    return compare_names(&first, &second) == 0


cdef bint is_same_ignoring_case(const Name *first, const Name *second) noexcept nogil:
    """Return whether two member names are equal ignoring case, compared per character as in Go, .NET and Java.

    For example, the long s (U+017F) equals `s`, and the Kelvin sign (U+212A) equals `k`.
    """
    cdef size_t i
    if first.decoded.length != second.decoded.length:
        return False
    for i in range(first.decoded.length):
        if fold_case(first.decoded.start[i]) != fold_case(second.decoded.start[i]):
            return False
    return True


cdef inline uint32_t fold_case(uint32_t character) noexcept nogil:
    return Py_UNICODE_TOUPPER(Py_UNICODE_TOLOWER(character))


cdef int read_hex(const uint32_t *digits) noexcept nogil:
    """Return the value of four hexadecimal digits, or -1. Reads nothing after an invalid character."""
    cdef int i
    cdef int value = 0
    for i in range(4):
        if c'0' <= digits[i] <= c'9':
            value = value * 16 + <int>digits[i] - c'0'
        elif c'a' <= (digits[i] | 0x20) <= c'f':  # Setting this bit turns an ASCII letter into lowercase.
            value = value * 16 + <int>(digits[i] | 0x20) - c'a' + 10
        else:
            return -1
    return value


cdef uint32_t short_escape(uint32_t letter) noexcept nogil:
    """Decode the letter of a JSON backslash escape, such as `n` for newline. Return 0 if the escape is invalid."""
    cdef const char *letters = b'"\\/bfnrt'
    cdef const char *characters = b'"\\/\b\f\n\r\t'
    cdef const char *found = strchr(letters, letter) if letter < 0x80 else NULL
    return 0 if found == NULL else characters[found - letters]


cdef Text unescape(Text text, uint32_t *decoded) noexcept nogil:
    """Decode the backslash escapes of a valid JSON string into the buffer `decoded`, which must be as long as
    `text`.
    """
    cdef const uint32_t *at = text.start
    cdef size_t length = 0
    cdef uint32_t character
    while at < text.start + text.length:
        if at[0] != c'\\':
            character = at[0]
            at = at + 1
        elif at[1] != c'u':
            character = short_escape(at[1])
            at = at + 2
        else:
            character = read_hex(at + 2)
            at = at + 6
        # Combine a low surrogate with the high surrogate before it (RFC 8259, section 7).
        if 0xDC00 <= character <= 0xDFFF and length and 0xD800 <= decoded[length - 1] <= 0xDBFF:
            length -= 1
            character = 0x10000 + ((decoded[length] - 0xD800) << 10) + character - 0xDC00
        decoded[length] = character
        length += 1
    text.start = decoded
    text.length = length
    return text


cdef Node **find_member(const Node *parent, const Name *name) noexcept nogil:
    """Return the address of the linked-list pointer to the member `name` of the JSON object `parent`.

    If there is no such member, return the address of the NULL pointer that ends the list.
    """
    cdef Node **link = <Node **>&parent.first
    while link[0] != NULL and not is_same(link[0].name, name):
        link = &link[0].next
    return link


cdef Node **find_child(Node *parent, const Token *token) except? NULL nogil:
    """Return the address of the linked-list pointer to the child that the JSON Pointer segment `token` selects.

    If the child is missing but can be appended, return the address of the NULL pointer that ends the list. If it cannot
    be appended, because `parent` is a scalar or the array index is too large, return NULL.
    """
    cdef Node **link = &parent.first
    cdef Node *member = parent.first
    cdef int64_t index = 0
    if parent.kind == OBJECT:
        # Reject a member that differs from the token only in case, unless the settings also spell it that way.
        while token.spellings != NULL and member != NULL:
            if is_same_ignoring_case(member.name, token.name) and find_member(token.spellings, member.name)[0] == NULL:
                fail(b"must not be written in this letter case", member.name)
            member = member.next
        return find_member(parent, token.name)
    if parent.kind != ARRAY:
        return NULL
    while link[0] != NULL and index != token.index:
        link = &link[0].next
        index += 1
    return link if token.index == index or token.index == AFTER_LAST else NULL


cdef void prune(Node *parent) noexcept nogil:
    """Remove the descendants of `parent` that the `project` setting (the list of fields to keep) did not select."""
    cdef Node **link = &parent.first
    if parent.projected & WHOLE:
        return
    while link[0] != NULL:
        if link[0].projected:
            prune(link[0])
            link = &link[0].next
        else:
            link[0] = link[0].next


cdef inline uint32_t *write_text(uint32_t *output, Text text) noexcept nogil:
    memcpy(output, text.start, text.length * 4)
    return output + text.length


cdef uint32_t *write_value(uint32_t *output, const Node *node) noexcept nogil:
    """Write `node` to `output` as JSON without whitespace, and return the position after the last character."""
    cdef const Node *child = node.first
    if node.kind != ARRAY and node.kind != OBJECT:
        return write_text(output, node.text)
    output[0] = c'[' if node.kind == ARRAY else c'{'
    output += 1
    while child != NULL:
        if child != node.first:
            output[0] = c','
            output += 1
        if node.kind == OBJECT:
            output = write_text(output, child.name.quoted)
            output[0] = c':'
            output += 1
        output = write_value(output, child)
        child = child.next
    output[0] = c']' if node.kind == ARRAY else c'}'
    return output + 1


@cython.final
cdef class JsonTransform:
    """Edits JSON documents: keeps the fields in `project`, and then applies `remove`, `rename` and `set`. Thread-safe.

    Args:
        growth_max: How many characters `rename` and `set` may add to a document, beyond applying each of them once.
        refuse_other_case: Reject a document that spells an edited field in another letter case, such as "Admin" for
            "/admin". A spelling that the operations themselves use at that location is allowed.
    """

    cdef Tree _settings
    cdef Operation *_operations
    cdef size_t _count, _projections, _growth_max

    def __cinit__(self, project, remove, rename, set, *, size_t growth_max, bint refuse_other_case):
        steps = [(PROJECT, split_pointer(pointer), None) for pointer in project]
        steps += [(REMOVE, split_pointer(pointer), None) for pointer in remove]
        steps += [(RENAME, split_pointer(pointer), name) for pointer, name in rename.items()]
        steps += [(SET, split_pointer(pointer), value) for pointer, value in set.items()]
        # For each parent path, collect the member names that the operations use there, as the keys of a dict.
        spellings = {}
        for action, tokens, argument in steps:
            if not tokens:
                raise ValueError("a JSON Pointer must begin with a slash")
            for position, token in enumerate(tokens):
                spellings.setdefault(tokens[:position], {})[token] = 0
            if action == RENAME:
                spellings[tokens[:len(tokens) - 1]][argument] = 0

        self._settings = Tree()
        self._count = len(steps)
        self._projections = len(project)
        self._operations = <Operation *>self._settings.allocate(self._count, sizeof(Operation))
        cdef Operation *operation = self._operations
        for action, tokens, argument in steps:
            operation.action = action
            operation.length = len(tokens)
            operation.tokens = <Token *>self._settings.allocate(operation.length, sizeof(Token))
            for position, token in enumerate(tokens):
                names = spellings[tokens[:position]] if refuse_other_case and action != PROJECT else None
                operation.tokens[position] = self._make_token(token, names)
            if action == RENAME:
                # Parsing an object with this one member yields the name in its quoted and its decoded form.
                operation.new_name = self._parse({argument: 0}).first.name
            elif action == SET:
                operation.value = self._parse(argument)
            operation += 1
        # `growth_max` comes on top of applying each operation once, so add the size of the names and values.
        self._growth_max = growth_max + self._settings.length

    cdef const Node *_parse(self, value) except NULL:
        return self._settings.parse(json.dumps(value, ensure_ascii=False, separators=(",", ":")))

    cdef Token _make_token(self, str text, dict spellings) except *:
        """Compile one token of a pointer. `spellings` has the accepted letter cases as keys, or is None for all."""
        cdef Token token
        # Parsing an object with this one member yields the name in its quoted and its decoded form.
        token.name = self._parse({text: 0}).first.name
        if INDEX.fullmatch(text):
            token.index = int(text)
        elif text == "-":
            token.index = AFTER_LAST
        else:
            token.index = NOT_AN_INDEX
        token.spellings = NULL
        if spellings is not None:
            # The names are stored as the members of a JSON object. Only those of the same length can differ just in
            # case.
            token.spellings = self._parse({name: 0 for name in spellings if len(name) == len(text)})
        return token

    def apply(self, bytes document not None):
        """Transform the UTF-8 JSON `document`, and return the result as compact JSON without a byte order mark.

        Raises:
            TooLargeError: The document would grow by more than `growth_max` allows.
            ValueError: The document is invalid, has a duplicate member name, or a value cannot be set in it.
        """
        return self._apply(document, SIZE_MAX)

    def apply_inline(self, bytes document not None):
        """Like `apply`, but return None if the document, or what it grows to, is too large for the event loop."""
        cdef size_t length_max = INLINE_WORK_MAX // (PARSE_PASSES + self._count)
        try:
            return self._apply(document, length_max) if <size_t>len(document) <= length_max else None
        except TooLargeError:
            return None

    cdef bytes _apply(self, bytes document, size_t length_max):
        """Parse `document`, apply all operations, and return the result. It must not exceed `length_max` characters."""
        cdef Tree tree = Tree.__new__(Tree)
        cdef Node *root = tree.parse(document.removeprefix(b"\xef\xbb\xbf").decode())  # Skip a byte order mark.
        cdef uint32_t *output
        cdef Text result
        cdef size_t i
        if self._projections and root.kind == SCALAR:
            raise ValueError(
                "cannot select the fields listed in the `project` setting: the JSON body must be an object or an array"
            )
        tree.length_max = min(tree.length + self._growth_max, length_max)
        with nogil:
            for i in range(self._count):
                tree.apply(&self._operations[i], 0, root)
                # The projections come first and only mark nodes. After the last one, drop what is unmarked.
                if i + 1 == self._projections:
                    prune(root)
            output = <uint32_t *>tree.allocate(tree.length, sizeof(uint32_t))
            result.start = output
            result.length = write_value(output, root) - output
        text = to_str(result)
        with nogil:
            fc_arena_free(&tree.arena)
        return text.encode()
