#include "fc/base/event.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define RESERVED_FOR_ERRORS 64u
#define LOGINS_MAX 32u

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static fc_event queue[FC_EVENT_QUEUE_MAX];
static fc_failed_login logins[LOGINS_MAX];
static uint32_t first, count, login_count;
static uint64_t dropped;
static _Atomic int fatal_fd = STDERR_FILENO;
static _Atomic fc_fatal_writer fatal_writer;

void fc_event_log(fc_event_level level, int64_t group, const char *format, ...)
{
    pthread_mutex_lock(&lock);
    if (count < FC_EVENT_QUEUE_MAX - (level < FC_EVENT_ERROR ? RESERVED_FOR_ERRORS : 0)) {
        fc_event *event = &queue[(first + count++) % FC_EVENT_QUEUE_MAX];
        event->level = level;
        event->group = group;
        va_list args;
        va_start(args, format);
        vsnprintf(event->text, sizeof event->text, format, args);
        va_end(args);
    } else {
        dropped++;
    }
    pthread_mutex_unlock(&lock);
}

bool fc_event_take(fc_event *event)
{
    pthread_mutex_lock(&lock);
    bool found = count || dropped;
    if (count) {
        *event = queue[first];
        /* An empty queue restarts at index 0, so that most of its memory pages are never touched. */
        first = --count ? (first + 1) % FC_EVENT_QUEUE_MAX : 0;
    } else if (dropped) {
        *event = (fc_event){.level = FC_EVENT_WARNING, .group = FC_EVENT_NO_GROUP, .dropped = dropped};
        snprintf(event->text, sizeof event->text, "dropped %" PRIu64 " log events because the queue was full", dropped);
        dropped = 0;
    }
    pthread_mutex_unlock(&lock);
    return found;
}

void fc_failed_login_add(const char *credential, const fc_addr *peer)
{
    fc_failed_login login = {.credential = credential};
    if (peer->is_ip)
        fc_addr_text(peer, login.address);
    pthread_mutex_lock(&lock);
    uint32_t i = 0;
    while (i < login_count && (logins[i].credential != credential || strcmp(logins[i].address, login.address)))
        i++;
    if (i == login_count && i < LOGINS_MAX)
        logins[login_count++] = login;
    logins[i % LOGINS_MAX].count++;
    pthread_mutex_unlock(&lock);
}

bool fc_failed_login_take(fc_failed_login *login)
{
    pthread_mutex_lock(&lock);
    bool found = login_count;
    if (found)
        *login = logins[--login_count];
    pthread_mutex_unlock(&lock);
    return found;
}

void fc_fatal_set_fd(int fd) { fatal_fd = fd; }

void fc_fatal_set_writer(fc_fatal_writer writer) { fatal_writer = writer; }

static void write_event(const fc_event *event)
{
    static const char *const names[] = {"INFO", "WARNING", "ERROR", "CRITICAL"};
    char group[32] = "", line[FC_EVENT_TEXT_MAX + 64];
    if (event->group != FC_EVENT_NO_GROUP)
        snprintf(group, sizeof group, "group %" PRId64 ": ", event->group);
    snprintf(line, sizeof line, "%s%s", group, event->text);
    const char *level = names[(event->level - FC_EVENT_INFO) / 10];
    if (fatal_writer)
        fatal_writer(fatal_fd, level, line);
    else
        dprintf(fatal_fd, "%s %s\n", level, line);
}

void fc_fatal(const char *format, ...)
{
    fc_event event;
    for (uint32_t i = 0; i <= FC_EVENT_QUEUE_MAX && fc_event_take(&event); i++)
        write_event(&event);
    event = (fc_event){.level = FC_EVENT_CRITICAL, .group = FC_EVENT_NO_GROUP};
    va_list args;
    va_start(args, format);
    vsnprintf(event.text, sizeof event.text, format, args);
    va_end(args);
    write_event(&event);
    abort();
}

void fc_out_of_memory(size_t bytes)
{
    char size[32] = "a buffer";
    if (bytes)
        snprintf(size, sizeof size, "%zu bytes", bytes);
    fc_fatal(
        "out of memory: cannot allocate %s; aborting. Give the process more memory, and set limits.memory well below "
        "that amount",
        size);
}
