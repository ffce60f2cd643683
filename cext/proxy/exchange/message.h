/* An HTTP message head as a parsed list of headers, which filters edit. It has no framing headers: head.framing and
 * head.content_length describe the body, and the sender writes them for its own protocol. */
#pragma once

#include "fc/base/slice.h"
#include "fc/proto/http1.h"
#include "header_text.h"

#define SLICE(literal) ((fc_slice){(literal), sizeof(literal) - 1})

typedef struct message {
    fc_http1_head head; /* Its spans are relative to text.start. */
    /* Names and values. Text is only appended, so slices stay valid. `overflow` also reports too many headers. */
    fc_text text;
} message;

static inline fc_slice slice_of(const char *text) { return (fc_slice){text, strlen(text)}; }
static inline fc_slice message_slice(const message *m, fc_span span) { return fc_slice_at(m->text.start, span); }
static inline fc_slice message_name(const message *m, uint32_t i) { return message_slice(m, m->head.fields[i].name); }
static inline fc_slice message_value(const message *m, uint32_t i) { return message_slice(m, m->head.fields[i].value); }

/* Return the span of the text that was appended since the position `start`. */
static inline fc_span message_span_from(const message *m, const char *start)
{
    return (fc_span){(uint32_t)(start - m->text.start), (uint32_t)(m->text.p - start)};
}

/* Append `text` and return its span. */
static inline fc_span message_store(message *m, fc_slice text)
{
    const char *start = m->text.p;
    fc_text_slice(&m->text, text);
    return message_span_from(m, start);
}

/* Begin a header whose ID is known. The caller appends its value to m->text, and then calls message_end_header. */
static inline fc_http1_field message_begin_known(message *m, fc_http_field id, fc_slice name)
{
    fc_span stored = message_store(m, name);
    FC_TEXT_LIT(&m->text, ": ");
    return (fc_http1_field){.name = stored, .value.off = (uint32_t)fc_text_len(&m->text), .id = id};
}

static inline fc_http1_field message_begin_header(message *m, fc_slice name)
{
    return message_begin_known(m, fc_http_field_id(name.p, name.n), name);
}

static inline void message_end_header(message *m, fc_http1_field field)
{
    field.value = message_span_from(m, m->text.start + field.value.off);
    FC_TEXT_LIT(&m->text, "\r\n"); /* Complete lines are serialized with a single copy. */
    if (m->head.fields_len < m->head.fields_max)
        m->head.fields[m->head.fields_len++] = field;
    else
        m->text.overflow = true;
}

static inline void message_add_known(message *m, fc_http_field id, fc_slice name, fc_slice value)
{
    fc_http1_field field = message_begin_known(m, id, name);
    fc_text_slice(&m->text, value);
    message_end_header(m, field);
}

static inline void message_add(message *m, fc_slice name, fc_slice value)
{
    message_add_known(m, fc_http_field_id(name.p, name.n), name, value);
}

static inline void message_add_number(message *m, fc_slice name, uint64_t value)
{
    fc_http1_field field = message_begin_header(m, name);
    fc_text_u64(&m->text, value);
    message_end_header(m, field);
}

/* Declare a body of `length` bytes. */
static inline void message_set_length(message *m, uint64_t length)
{
    m->head.framing = length ? FC_BODY_LENGTH : FC_BODY_NONE;
    m->head.has_length = true;
    m->head.content_length = length;
}

/* Replace the message with a copy of a head that was parsed from `text`, without its framing headers. */
void message_load(message *m, fc_slice text, const fc_http1_head *head);
/* Add the headers in a sequence of "Name: value\r\n" lines. */
void message_add_lines(message *m, fc_slice lines);
/* Remove header number `i`, and keep the order of the others. */
void message_remove(message *m, uint32_t i);
/* Remove the headers for whose name `matches` returns true. */
void message_remove_named(message *m, bool (*matches)(fc_slice name));
/* Return the value of the first header with this name, or a NULL slice. */
fc_slice message_find(const message *m, fc_slice name);

/* --- HTTP/1.1 text ------------------------------------------------------------------------------------------------ */

/* Return the size of the header lines. */
size_t message_headers_size(const message *m);
void message_put_headers(fc_text *out, const message *m);
/* Write Transfer-Encoding or Content-Length, and Expect, which take at most MESSAGE_FRAMING_MAX bytes. */
void message_put_framing(fc_text *out, const fc_http1_head *head);
#define MESSAGE_FRAMING_MAX 64
