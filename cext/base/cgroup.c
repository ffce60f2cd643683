/* The CPUs and the memory that this process may use; see fc/base/cgroup.h. */
#include "fc/base/cgroup.h"

#include <limits.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define UNLIMITED UINT64_MAX
#define DEFAULT_MOUNT "/sys/fs/cgroup"
#define DEFAULT_PERIOD_US 100000
#define CPUS_MAX 8192 /* The most CPUs that a Linux kernel can be configured for (CONFIG_NR_CPUS). */

typedef struct search {
    const char *root, *controller;
    uint64_t (*read_limit)(const char *directory);
    uint64_t smallest;
} search;

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }

static FILE *open_in(const char *directory, const char *name)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/%s", directory, name) < (int)sizeof path ? fopen(path, "re") : NULL;
}

/* Read word number `word` (0 or 1) of a cgroup file as a positive number. Returns 0 for anything else, such as "max" or
 * -1. */
static uint64_t read_number(const char *directory, const char *name, int word)
{
    char words[2][32] = {"", ""}, *end;
    FILE *f = open_in(directory, name);
    if (!f)
        return 0;
    (void)!fscanf(f, "%31s %31s", words[0], words[1]);
    fclose(f);
    long long number = strtoll(words[word], &end, 10);
    return number > 0 && !*end ? (uint64_t)number : 0;
}

static uint64_t read_cpu_limit(const char *directory)
{
    uint64_t quota = read_number(directory, "cpu.max", 0), period = read_number(directory, "cpu.max", 1);
    if (!quota) {
        quota = read_number(directory, "cpu.cfs_quota_us", 0);
        period = read_number(directory, "cpu.cfs_period_us", 0);
    }
    return quota ? 1 + (quota - 1) / (period ? period : DEFAULT_PERIOD_US) : UNLIMITED;
}

static uint64_t read_memory_limit(const char *directory)
{
    uint64_t bytes = read_number(directory, "memory.max", 0);
    if (!bytes)
        bytes = read_number(directory, "memory.limit_in_bytes", 0);
    return bytes ? bytes : UNLIMITED;
}

/* Read the limit of the cgroup at `path` below `mount`, and of each ancestor up to `mount`. */
static void visit_ancestors(search *s, const char *mount, const char *path)
{
    char directory[PATH_MAX];
    if (snprintf(directory, sizeof directory, "%s%s%s", s->root, mount, path) >= (int)sizeof directory)
        return;
    char *top = directory + strlen(s->root) + strlen(mount);
    for (char *end = top + strlen(top); end; end = strrchr(top, '/')) {
        *end = 0;
        s->smallest = smaller(s->smallest, s->read_limit(directory));
    }
}

static bool has_item(const char *comma_separated, const char *item)
{
    size_t n = strlen(item);
    for (const char *p = comma_separated; (p = strstr(p, item)); p += n)
        if ((p == comma_separated || p[-1] == ',') && (!p[n] || strchr(",\n", p[n])))
            return true;
    return false;
}

/* Decode the octal escapes of a path in mountinfo, in place. */
static char *unescape(char *path)
{
    char *out = path;
    for (const char *p = path; *p; p++) {
        if (*p == '\\' && strspn(p + 1, "01234567") >= 3) {
            *out++ = (char)((p[1] - '0') << 6 | (p[2] - '0') << 3 | (p[3] - '0'));
            p += 3;
        } else {
            *out++ = *p;
        }
    }
    *out = 0;
    return path;
}

/* Visit the cgroup at `path` in every mount of its hierarchy. See proc_pid_mountinfo(5) for the format. */
static void visit_mounts(search *s, const char *path, bool v2)
{
    FILE *f = open_in(s->root, "proc/self/mountinfo");
    if (!f)
        return;
    char *line = NULL;
    for (size_t size = 0; getline(&line, &size, f) > 0;) {
        const char *type = strstr(line, v2 ? " - cgroup2 " : " - cgroup ");
        if (!type || (!v2 && !has_item(strrchr(type, ' ') + 1, s->controller)))
            continue;
        char *rest = line, *fields[5];
        for (int i = 0; i < 5; i++)
            fields[i] = strsep(&rest, " ");
        if (!rest)
            continue;
        /* Strip the mount's root from the cgroup path. A container without a cgroup namespace sees its full path on the
         * host, although only its own cgroup is mounted. */
        const char *mounted = unescape(fields[3]);
        size_t n = strcmp(mounted, "/") == 0 ? 0 : strlen(mounted);
        if (strncmp(path, mounted, n) == 0 && (!path[n] || path[n] == '/'))
            visit_ancestors(s, unescape(fields[4]), path + n);
    }
    free(line);
    fclose(f);
}

static uint64_t smallest_limit(const char *root, const char *controller, uint64_t (*read_limit)(const char *))
{
    search s = {root, controller, read_limit, UNLIMITED};
    /* Check the default mount point first, because some sandboxes have cgroup files there that /proc does not list. */
    char v1_mount[32];
    snprintf(v1_mount, sizeof v1_mount, "/%s", controller);
    visit_ancestors(&s, DEFAULT_MOUNT, v1_mount);
    FILE *f = open_in(root, "proc/self/cgroup");
    if (!f)
        return s.smallest;
    char *line = NULL;
    for (size_t size = 0; getline(&line, &size, f) > 0;) { /* Each line has the form hierarchy:controllers:path. */
        char *rest = line;
        strsep(&rest, ":");
        const char *controllers = strsep(&rest, ":"), *path = strsep(&rest, "\n");
        if (!path || (*controllers && !has_item(controllers, controller)))
            continue;
        visit_mounts(&s, path, !*controllers);
        if (!*controllers)
            visit_ancestors(&s, DEFAULT_MOUNT, path);
    }
    free(line);
    fclose(f);
    return s.smallest;
}

fc_cpus fc_available_cpus(const char *root)
{
    cpu_set_t mask[CPUS_MAX / CPU_SETSIZE];
    long found =
        sched_getaffinity(0, sizeof mask, mask) == 0 ? CPU_COUNT_S(sizeof mask, mask) : sysconf(_SC_NPROCESSORS_ONLN);
    uint32_t affinity = found > 1 ? (uint32_t)found : 1;
    return (fc_cpus){(uint32_t)smaller(affinity, smallest_limit(root, "cpu", read_cpu_limit)), affinity};
}

uint64_t fc_cgroup_memory_limit(const char *root) { return smallest_limit(root, "memory", read_memory_limit); }
