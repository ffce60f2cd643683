/* Intrusive linked lists with constant-time removal.
 *
 * A list is a pointer to its first item. Each item has the members `T *next` and `T **link`; `link` is the address of
 * the pointer that points to the item. The macros' arguments must not have side effects. */
#pragma once

#include <stddef.h>

/* Insert `item` at the front of the list *head. */
#define FC_LIST_PUSH(head, item)                \
    do {                                        \
        (item)->next = *(head);                 \
        if ((item)->next)                       \
            (item)->next->link = &(item)->next; \
        (item)->link = (head);                  \
        *(head) = (item);                       \
    } while (0)

/* Remove `item` from its list, and set item->link to NULL. REQUIRES: the item is in a list. */
#define FC_LIST_REMOVE(item)                   \
    do {                                       \
        *(item)->link = (item)->next;          \
        if ((item)->next)                      \
            (item)->next->link = (item)->link; \
        (item)->link = NULL;                   \
    } while (0)
