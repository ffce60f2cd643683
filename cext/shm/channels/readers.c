/* Registration and notification of reader processes. */
#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "internal.h"

static socklen_t address_of(const fc_channels *c, uint32_t index, struct sockaddr_un *address)
{
    *address = (struct sockaddr_un){.sun_family = AF_UNIX};
    int n = snprintf(address->sun_path + 1, sizeof address->sun_path - 1, "fastcore-%016llx-%u",
                     (unsigned long long)fc_hash(&c->head->key, "address", 7), index);
    return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)n);
}

/* Unsubscribe the reader `index` from all channels. Leftover subscriptions would cause needless notifications and keep
 * the channels from being evicted. */
static void clear_subscriptions(const fc_channels *c, uint32_t index)
{
    const uint8_t *touched = channels_touched(c);
    for (uint32_t page = 0; page <= c->slots_mask / CHANNELS_PAGE_SLOTS; page++) {
        if (!(__atomic_load_n(&touched[page / 8], __ATOMIC_RELAXED) >> page % 8 & 1))
            continue;
        for (uint32_t i = 0; i < CHANNELS_PAGE_SLOTS; i++)
            __atomic_and_fetch(&c->slots[page * CHANNELS_PAGE_SLOTS + i].readers, ~(1ull << index), __ATOMIC_RELAXED);
    }
}

static int new_socket(void) { return socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0); }

/* Claim a reader index by binding its abstract socket address, which the kernel releases when the process dies. */
static bool bind_reader(const fc_channels *c, uint32_t index, int fd)
{
    struct sockaddr_un address;
    socklen_t len = address_of(c, index, &address);
    return bind(fd, (struct sockaddr *)&address, len) == 0;
}

int fc_channels_join(fc_channels *c)
{
    int fd = new_socket(), rc = fd < 0 ? FC_CHANNELS_ESYS : FC_CHANNELS_EREADERS;
    for (uint32_t index = 0; index < FC_CHANNELS_READERS && rc == FC_CHANNELS_EREADERS; index++) {
        if (bind_reader(c, index, fd)) {
            c->fd = fd;
            c->reader = (int32_t)index;
            clear_subscriptions(c, index);
            __atomic_store_n(&c->head->readers[index].pid, (uint32_t)getpid(), __ATOMIC_RELEASE);
            fc_channels_rearm(c);
            return 0;
        }
        if (errno != EADDRINUSE)
            rc = FC_CHANNELS_ESYS;
    }
    int saved_errno = errno;
    if (fd >= 0)
        close(fd);
    errno = saved_errno;
    return rc;
}

void fc_channels_leave(fc_channels *c)
{
    if (c->reader < 0)
        return;
    uint32_t *pid = &c->head->readers[c->reader].pid;
    /* A forked child must not unregister its parent. */
    if (__atomic_load_n(pid, __ATOMIC_RELAXED) == (uint32_t)getpid()) {
        clear_subscriptions(c, (uint32_t)c->reader);
        __atomic_store_n(pid, 0, __ATOMIC_RELEASE);
    }
    close(c->fd);
    c->reader = c->fd = -1;
}

void channels_reap_readers(const fc_channels *c)
{
    for (uint32_t index = 0; index < FC_CHANNELS_READERS; index++) {
        uint32_t *pid = &c->head->readers[index].pid;
        int fd = __atomic_load_n(pid, __ATOMIC_ACQUIRE) ? new_socket() : -1;
        if (fd < 0)
            continue;
        if (bind_reader(c, index, fd)) {
            clear_subscriptions(c, index);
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

void fc_channels_rearm(const fc_channels *c)
{
    /* Enable notifications again before the reader checks the ring's write position. In the opposite order, a message
     * published in between could go unnoticed. */
    __atomic_store_n(&c->head->readers[c->reader].max_delay_ms, CHANNELS_NOT_NOTIFIED, __ATOMIC_SEQ_CST);
}

uint32_t fc_channels_allowed_delay(const fc_channels *c)
{
    uint32_t ms = __atomic_load_n(&c->head->readers[c->reader].max_delay_ms, __ATOMIC_ACQUIRE);
    return ms == CHANNELS_NOT_NOTIFIED ? 0 : ms;
}

static void notify_reader(const fc_channels *c, uint32_t index)
{
    struct sockaddr_un address;
    socklen_t len = address_of(c, index, &address);
    int fd = c->fd < 0 ? new_socket() : c->fd; /* A process that only publishes has no socket of its own. */
    sendto(fd, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL, (struct sockaddr *)&address, len);
    if (fd != c->fd && fd >= 0)
        close(fd);
}

void channels_wake(const fc_channels *c, uint64_t readers, uint32_t max_delay_ms)
{
    for (; readers; readers &= readers - 1) {
        uint32_t index = (uint32_t)__builtin_ctzll(readers), *word = &c->head->readers[index].max_delay_ms;
        /* This load must be ordered after the publisher's update of the ring's write position, or a reader could miss
         * the message. */
        uint32_t old = __atomic_load_n(word, __ATOMIC_SEQ_CST);
        while (max_delay_ms < old)
            if (__atomic_compare_exchange_n(word, &old, max_delay_ms, false, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)) {
                notify_reader(c, index);
                break;
            }
    }
}

void fc_channels_advance(const fc_channels *c, uint64_t position)
{
    __atomic_store_n(&c->head->readers[c->reader].cursor, position, __ATOMIC_RELAXED);
}

bool fc_channels_congested(const fc_channels *c)
{
    uint64_t written = fc_channels_written(c), lagging = 0;
    for (uint32_t i = 0; i < FC_CHANNELS_READERS; i++) {
        uint64_t lag = written - __atomic_load_n(&c->head->readers[i].cursor, __ATOMIC_RELAXED);
        if (__atomic_load_n(&c->head->readers[i].pid, __ATOMIC_RELAXED) && lag > c->mask / 4 && lag <= c->mask)
            lagging |= 1ull << i;
    }
    channels_wake(c, lagging, 0); /* A reader without subscribers for these records has not been notified. */
    return lagging != 0;
}
