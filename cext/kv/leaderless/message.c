/* What nodes tell each other: a byte for its kind, the time of who says it, which is no earlier than any it speaks of,
 * and what the kind says (internal.h). Numbers are varints; bytes have their length before them. */
#include "fc/base/varint.h"
#include "internal.h"

void message_begin(available *a, message_kind kind)
{
    a->message.len = 0;
    a->message_whole = fc_grow_add(&a->message, &(char){(char)kind}, 1);
    say_number(a, a->clock.last);
}

void say_number(available *a, uint64_t v)
{
    char text[FC_VARINT64_MAX];
    a->message_whole &= fc_grow_add(&a->message, text, (size_t)(fc_put_varint(text, v) - text));
}

void say_bytes(available *a, fc_slice bytes)
{
    say_number(a, bytes.n);
    a->message_whole &= fc_grow_add(&a->message, bytes.p, bytes.n);
}

void say_place(available *a, const part *p)
{
    say_number(a, p->of->name);
    say_number(a, p->number);
}

void message_send(available *a, uint64_t to)
{
    if (a->message_whole)
        a->options.send(a->options.owner, to, slice_of(&a->message));
    fc_grow_reset(&a->message, MESSAGE_KEPT);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

uint64_t take_number(fc_slice *text)
{
    uint64_t v = 0;
    const char *end = text->p + text->n, *p = text->n ? fc_get_varint(text->p, end, &v) : NULL;
    *text = p ? (fc_slice){p, (size_t)(end - p)} : (fc_slice){0};
    return p ? v : 0;
}

fc_slice take_bytes(fc_slice *text)
{
    uint64_t n = take_number(text);
    if (!text->p || n > text->n) {
        *text = (fc_slice){0};
        return *text;
    }
    fc_slice bytes = {text->p, n};
    *text = (fc_slice){text->p + n, text->n - n};
    return bytes;
}

part *take_place(available *a, fc_slice *text)
{
    uint64_t name = take_number(text), number = take_number(text);
    for (uint32_t i = 0; text->p && number < PARTS && i < a->options.spaces_count; i++)
        if (a->spaces[i].name == name || a->spaces[i].alternate_name == name)
            return &a->spaces[i].parts[number];
    a->stats.misunderstood++;
    return NULL;
}

part *take_comparable_place(available *a, fc_slice *text)
{
    fc_slice front = *text;
    part *p = take_place(a, text);
    return p && p->of->name == take_number(&front) ? p : NULL;
}

bool is_believed(available *a, const part *p, fc_slice state)
{
    bool sound = state.n == 0 || fc_crdt_check(state, p->of->settings->kind, latest_time(a)) == 0;
    a->stats.misunderstood += !sound;
    return sound;
}

void fc_available_told(available *a, uint64_t from, fc_slice text)
{
    static void (*const HANDLERS[MESSAGES])(available *, uint64_t, fc_slice) = {
        [ASK] = hear_ask,         [STATE] = hear_state, [MERGE] = hear_merge,     [MERGED] = hear_merged,
        [FORWARD] = hear_forward, [REPLY] = hear_reply, [COMPARE] = hear_compare, [NUMBERS] = hear_numbers,
        [LEAF] = hear_leaf,       [KEYS] = hear_keys,   [OFFER] = hear_offer,     [TAKEN] = hear_taken,
    };
    uint8_t kind = text.n ? (uint8_t)text.p[0] : 0;
    fc_slice rest = text.n ? (fc_slice){text.p + 1, text.n - 1} : text;
    uint64_t time = take_number(&rest);
    if (!rest.p || kind >= MESSAGES || !HANDLERS[kind] || time > FC_HLC_MAX) {
        a->stats.misunderstood++;
        return;
    }
    /* A peer's time is adopted however far ahead it is. The peer may have stored it while a clock was wrong, and
     * refusing it would partition the cluster until that time arrives. */
    fc_hlc_advance(&a->clock, time);
    HANDLERS[kind](a, from, rest);
}
