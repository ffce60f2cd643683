/* Editing and serialization of header lists. */
#include "message.h"

void message_load(message *m, fc_slice text, const fc_http1_head *head)
{
    fc_http1_field *fields = m->head.fields;
    uint32_t capacity = m->head.fields_max, kept = 0;
    m->text = fc_text_at(m->text.start, (size_t)(m->text.end - m->text.start));
    fc_text_slice(&m->text, text);
    for (const fc_http1_field *f = head->fields; f < head->fields + head->fields_len && kept < capacity; f++)
        if (f->id != FC_FIELD_CONTENT_LENGTH && f->id != FC_FIELD_TRANSFER_ENCODING &&
            (f->id != FC_FIELD_EXPECT || head->status))
            fields[kept++] = *f;
    m->text.overflow |= head->fields_len > capacity;
    m->head = *head;
    m->head.fields = fields;
    m->head.fields_max = capacity;
    m->head.fields_len = kept;
}

void message_add_lines(message *m, fc_slice lines)
{
    for (fc_slice name, value; take_header_line(&lines, &name, &value);)
        message_add(m, name, value);
}

void message_remove(message *m, uint32_t i)
{
    memmove(&m->head.fields[i], &m->head.fields[i + 1], (--m->head.fields_len - i) * sizeof *m->head.fields);
}

void message_remove_named(message *m, bool (*matches)(fc_slice name))
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < m->head.fields_len; i++)
        if (!matches(message_name(m, i)))
            m->head.fields[kept++] = m->head.fields[i];
    m->head.fields_len = kept;
}

fc_slice message_find(const message *m, fc_slice name)
{
    for (uint32_t i = 0; i < m->head.fields_len; i++)
        if (fc_slice_equal_nocase(message_name(m, i), name))
            return message_value(m, i);
    return (fc_slice){NULL, 0};
}

size_t message_headers_size(const message *m)
{
    size_t size = 0;
    for (uint32_t i = 0; i < m->head.fields_len; i++)
        size += m->head.fields[i].name.len + m->head.fields[i].value.len + strlen(": \r\n");
    return size;
}

/* Return whether the text holds the header as "Name: value\r\n". */
static bool is_line(const message *m, const fc_http1_field *f)
{
    const char *colon = m->text.start + f->name.off + f->name.len, *end = m->text.start + f->value.off + f->value.len;
    return f->value.off == f->name.off + f->name.len + 2 && m->text.p - end >= 2 && memcmp(colon, ": ", 2) == 0 &&
           memcmp(end, "\r\n", 2) == 0;
}

void message_put_headers(fc_text *out, const message *m)
{
    for (const fc_http1_field *f = m->head.fields, *last = f + m->head.fields_len; f < last;) {
        uint32_t start = f->name.off, end = start;
        for (; f < last && f->name.off == end && is_line(m, f); f++)
            end = f->value.off + f->value.len + 2;
        if (end > start) {
            fc_text_put(out, m->text.start + start, end - start);
        } else {
            put_named_header(out, message_slice(m, f->name), message_slice(m, f->value));
            f++;
        }
    }
}

void message_put_framing(fc_text *out, const fc_http1_head *head)
{
    if (head->framing == FC_BODY_CHUNKED)
        FC_TEXT_LIT(out, "Transfer-Encoding: chunked\r\n");
    else if (head->has_length && head->status != 204)
        put_number_header(out, "Content-Length: ", head->content_length);
    if (head->expect_continue)
        FC_TEXT_LIT(out, "Expect: 100-continue\r\n");
}
