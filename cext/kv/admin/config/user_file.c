/* The ACL file, in Redis's format: one line "user <name> <rules>" for each user. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "kv/core/reply.h"
#include "kv/features/acl/acl.h"
#include "overrides.h"
#include "user_file.h"

#define DEFAULT_RULES "on nopass ~* &* +@all"

/* Adds a user to `to`. Returns false after writing an error reply to `error`. */
static bool add_user(const server *s, fc_slice name, fc_slice text, fc_grow *to, char error[RULE_ERROR_MAX])
{
    const char *passwords[] = {s->settings.password, s->settings.alternate_password};
    char rule[1 + FC_KV_PASSWORD_MAX] = ">";
    fc_grow definition = {.max = SIZE_MAX / 2};
    acl_rules rules;
    kvs_rules_init(&rules);
    snprintf(error, RULE_ERROR_MAX, "%s", DEFINITION_TOO_LONG);
    bool valid = text.n <= DEFINITION_MAX && kvs_rules_check_names(text, error) &&
                 kvs_rules_apply_text(&rules, text, false, error);
    for (size_t i = 0; valid && i < 2 && passwords[i][0] && fc_slice_equal(name, DEFAULT_USER); i++) {
        memcpy(rule + 1, passwords[i], strlen(passwords[i]));
        valid = (i > 0 || kvs_rules_apply(&rules, (fc_slice){"resetpass", 9}, false, error)) &&
                kvs_rules_apply(&rules, (fc_slice){rule, 1 + strlen(passwords[i])}, false, error);
    }
    kvs_rules_describe(&rules, &definition);
    kvs_settings_encode(&(setting_list){&(setting){SETTING_USER, name, 0, list_text(&definition)}, 1, 1}, to);
    kvs_rules_free(&rules);
    free(definition.p);
    return valid && definition.len <= DEFINITION_MAX;
}

/* Returns the reason why the line is invalid, or NULL. `seen` receives the user's name. */
static const char *read_line(const server *s, fc_slice line, setting_list *seen, fc_grow *to,
                             char error[RULE_ERROR_MAX])
{
    fc_slice keyword, name;
    if (!kvs_next_word(&line, &keyword) || keyword.p[0] == '#')
        return NULL;
    if (!arg_is(keyword, "user") || !kvs_next_word(&line, &name))
        return "the line must start with `user` and a name";
    if (name.n > USER_NAME_MAX || memchr(name.p, 0, name.n))
        return "the name must have at most 256 bytes and no NUL bytes";
    if (kvs_settings_find(seen, SETTING_USER, name))
        return "an earlier line defines the same user";
    kvs_settings_put(seen, (setting){.kind = SETTING_USER, .name = name});
    if (add_user(s, name, line, to, error))
        return NULL;
    /* The error must not quote the rule, which may be a mistyped password. */
    const char *reason = strstr(error, "': ");
    return reason ? reason + 3 : strstr(error, "Unmatched") ? "a selector has no closing parenthesis" : error + 4;
}

static int read_file(const char *path, fc_grow *to)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK), error = fd < 0 ? -errno : 0;
    for (ssize_t n = 1; !error && n;) {
        char chunk[4096];
        n = read(fd, chunk, sizeof chunk);
        error = n < 0 ? -errno : fc_grow_add(to, chunk, (size_t)n) ? 0 : -EFBIG;
    }
    if (fd >= 0)
        close(fd);
    return error;
}

bool kvs_acl_read_users(const server *s, fc_grow *to, fc_kv_diagnostic *diagnostic)
{
    const char *path = s->settings.acl_file, *reason = NULL;
    char error[RULE_ERROR_MAX];
    fc_grow file = {.max = SETTINGS_BYTES_MAX};
    setting_list seen = {0};
    uint32_t number = 0;
    int failure = path[0] ? read_file(path, &file) : 0;
    for (size_t at = 0, n; !failure && !reason && at < file.len; at += n + 1, number++) {
        const char *end = memchr(file.p + at, '\n', file.len - at);
        n = end ? (size_t)(end - file.p) - at : file.len - at;
        reason = read_line(s, (fc_slice){file.p + at, n}, &seen, to, error);
    }
    if (failure)
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot read the ACL file %.150s: %s", path,
                 strerror(-failure));
    else if (reason)
        snprintf(diagnostic->text, sizeof diagnostic->text, "ACL file %.100s, line %u: %.120s", path, number, reason);
    else if (!kvs_settings_find(&seen, SETTING_USER, DEFAULT_USER))
        add_user(s, DEFAULT_USER, (fc_slice){DEFAULT_RULES, strlen(DEFAULT_RULES)}, to, error);
    free(seen.items);
    free(file.p);
    return !failure && !reason;
}

static int sync_parent(const char *path)
{
    char directory[sizeof(((fc_kv_settings *)0)->acl_file)];
    const char *slash = strrchr(path, '/');
    snprintf(directory, sizeof directory, "%.*s", slash ? (int)(slash - path) + 1 : 1, slash ? path : ".");
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int error = fd < 0 || fsync(fd) ? -errno : 0;
    if (fd >= 0)
        close(fd);
    return error;
}

int kvs_acl_write_users(const server *s)
{
    const char *path = s->settings.acl_file;
    char temporary[sizeof s->settings.acl_file + 8];
    snprintf(temporary, sizeof temporary, "%s.XXXXXX", path);
    int fd = mkostemp(temporary, O_CLOEXEC), error = 0;
    if (fd < 0)
        return -errno;
    size_t bytes = 0;
    for (uint32_t i = 0; !error && i < acl_of(s)->count; i++) {
        int n = dprintf(fd, "user %s %s\n", acl_of(s)->users[i]->name, acl_of(s)->users[i]->definition);
        error = n < 0 ? -errno : (bytes += (size_t)n) > SETTINGS_BYTES_MAX ? -EFBIG : 0;
    }
    if (!error && (fsync(fd) || rename(temporary, path)))
        error = -errno;
    close(fd);
    if (error)
        unlink(temporary);
    return error ? error : sync_parent(path);
}
