/* Who reads the ring, and how he is woken. */
#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "internal.h"

static socklen_t address_of(const fc_channels *c, uint32_t place, struct sockaddr_un *address)
{
    *address = (struct sockaddr_un){.sun_family = AF_UNIX};
    int n = snprintf(address->sun_path + 1, sizeof address->sun_path - 1, "fastcore-%016llx-%u",
                     (unsigned long long)fc_hash(&c->head->key, "address", 7), place);
    return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)n);
}

/* Bits that a dead predecessor left would have us woken for nothing, and keep channels from being forgotten. */
static void clear_place(const fc_channels *c, uint32_t place)
{
    const uint8_t *touched = channels_touched(c);
    for (uint32_t page = 0; page <= c->slots_mask / CHANNELS_PAGE_SLOTS; page++) {
        if (!(__atomic_load_n(&touched[page / 8], __ATOMIC_RELAXED) >> page % 8 & 1))
            continue;
        for (uint32_t i = 0; i < CHANNELS_PAGE_SLOTS; i++)
            __atomic_and_fetch(&c->slots[page * CHANNELS_PAGE_SLOTS + i].readers, ~(1ull << place), __ATOMIC_RELAXED);
    }
}

static int new_socket(void) { return socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0); }

/* A place is its address: who has bound it owns it, and the kernel takes it from the dead. */
static bool take_place(const fc_channels *c, uint32_t place, int fd)
{
    struct sockaddr_un address;
    socklen_t len = address_of(c, place, &address);
    return bind(fd, (struct sockaddr *)&address, len) == 0;
}

int fc_channels_join(fc_channels *c)
{
    int fd = new_socket(), rc = fd < 0 ? FC_CHANNELS_ESYS : FC_CHANNELS_EREADERS;
    for (uint32_t place = 0; place < FC_CHANNELS_READERS && rc == FC_CHANNELS_EREADERS; place++) {
        if (take_place(c, place, fd)) {
            c->fd = fd;
            c->reader = (int32_t)place;
            clear_place(c, place);
            __atomic_store_n(&c->head->readers[place].pid, (uint32_t)getpid(), __ATOMIC_RELEASE);
            fc_channels_awake(c);
            return 0;
        }
        if (errno != EADDRINUSE)
            rc = FC_CHANNELS_ESYS;
    }
    int why = errno;
    if (fd >= 0)
        close(fd);
    errno = why;
    return rc;
}

void fc_channels_leave(fc_channels *c)
{
    if (c->reader < 0)
        return;
    uint32_t *pid = &c->head->readers[c->reader].pid;
    if (__atomic_load_n(pid, __ATOMIC_RELAXED) == (uint32_t)getpid()) { /* a child that forked off has only a copy */
        clear_place(c, (uint32_t)c->reader);
        __atomic_store_n(pid, 0, __ATOMIC_RELEASE);
    }
    close(c->fd);
    c->reader = c->fd = -1;
}

void channels_bury(const fc_channels *c)
{
    for (uint32_t place = 0; place < FC_CHANNELS_READERS; place++) {
        uint32_t *pid = &c->head->readers[place].pid;
        int fd = __atomic_load_n(pid, __ATOMIC_ACQUIRE) ? new_socket() : -1;
        if (fd < 0)
            continue;
        if (take_place(c, place, fd)) {
            clear_place(c, place);
            __atomic_store_n(pid, 0, __ATOMIC_RELEASE);
        }
        close(fd);
    }
}

uint32_t fc_channels_readers(const fc_channels *c)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < FC_CHANNELS_READERS; i++) {
        uint32_t pid = __atomic_load_n(&c->head->readers[i].pid, __ATOMIC_RELAXED);
        n += pid != 0 && fc_pid_alive(pid);
    }
    return n;
}

void fc_channels_awake(const fc_channels *c)
{
    /* Before `written` is read. */
    __atomic_store_n(&c->head->readers[c->reader].patience_ms, CHANNELS_NOBODY, __ATOMIC_SEQ_CST);
}

uint32_t fc_channels_patience(const fc_channels *c)
{
    uint32_t ms = __atomic_load_n(&c->head->readers[c->reader].patience_ms, __ATOMIC_ACQUIRE);
    return ms == CHANNELS_NOBODY ? 0 : ms;
}

static void send_word(const fc_channels *c, uint32_t place)
{
    struct sockaddr_un address;
    socklen_t len = address_of(c, place, &address);
    int fd = c->fd < 0 ? new_socket() : c->fd; /* without a place we only publish */
    sendto(fd, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL, (struct sockaddr *)&address, len);
    if (fd != c->fd && fd >= 0)
        close(fd);
}

void channels_wake(const fc_channels *c, uint64_t readers, uint32_t patience_ms)
{
    for (; readers; readers &= readers - 1) {
        uint32_t place = (uint32_t)__builtin_ctzll(readers), *word = &c->head->readers[place].patience_ms;
        uint32_t old = __atomic_load_n(word, __ATOMIC_SEQ_CST); /* after `written` was stored */
        while (patience_ms < old)
            if (__atomic_compare_exchange_n(word, &old, patience_ms, false, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)) {
                send_word(c, place);
                break;
            }
    }
}
