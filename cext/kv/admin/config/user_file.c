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

static bool add_password(acl_rules *rules, const char *password, char error[RULE_ERROR_MAX])
{
    char rule[1 + FC_KV_PASSWORD_MAX] = ">";
    size_t length = strlen(password);
    memcpy(rule + 1, password, length);
    return kvs_rules_apply(rules, (fc_slice){rule, 1 + length}, false, error);
}

/* Replaces the passwords of `rules` with those of the settings, if the settings have any. */
static bool use_configured_passwords(const fc_kv_settings *settings, acl_rules *rules, char error[RULE_ERROR_MAX])
{
    if (!settings->password[0])
        return true;
    if (!kvs_rules_apply(rules, (fc_slice){"resetpass", 9}, /* all_channels */ false, error))
        return false;
    if (!add_password(rules, settings->password, error))
        return false;
    return !settings->alternate_password[0] || add_password(rules, settings->alternate_password, error);
}

/* Appends the user with the rules in `text` to `to`, encoded as a setting. The default user gets the configured
 * passwords. Returns false after writing an error reply to `error`. */
static bool add_user(const server *s, fc_slice name, fc_slice text, fc_grow *to, char error[RULE_ERROR_MAX])
{
    acl_rules rules;
    kvs_rules_init(&rules);
    snprintf(error, RULE_ERROR_MAX, "%s", DEFINITION_TOO_LONG); /* Any other failure overwrites it. */
    bool valid = text.n <= DEFINITION_MAX && kvs_rules_check_names(text, error) &&
                 kvs_rules_apply_text(&rules, text, /* all_channels */ false, error);
    if (valid && fc_slice_equal(name, DEFAULT_USER))
        valid = use_configured_passwords(&s->settings, &rules, error);

    fc_grow definition = {.max = UNLIMITED_BYTES};
    kvs_rules_describe(&rules, &definition);
    setting user = {.kind = SETTING_USER, .name = name, .value = list_text(&definition)};
    kvs_settings_encode(&(setting_list){.items = &user, .count = 1, .capacity = 1}, to);
    kvs_rules_free(&rules);
    free(definition.p);
    return valid && definition.len <= DEFINITION_MAX;
}

/* Returns the reason in an error reply about a rule, without the rule itself, which may be a mistyped password. */
static const char *reason_without_rule(const char *error)
{
    /* Most errors have the form "ERR ... '<rule>': <reason>". The one about an unmatched parenthesis quotes the rule
     * last. */
    const char *quote_end = strstr(error, "': ");
    if (quote_end)
        return quote_end + strlen("': ");
    if (strstr(error, "Unmatched"))
        return "a selector has no closing parenthesis";
    return error + strlen("ERR ");
}

/* Appends the user that a line of the ACL file defines to `to`, and its name to `seen`. Blank lines and comments are
 * skipped. Returns the reason why the line is invalid, or NULL. */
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
    return reason_without_rule(error);
}

/* Appends the rest of a file to `to`. Returns 0 or -errno. */
static int read_to_end(int fd, fc_grow *to)
{
    for (;;) {
        char chunk[4096];
        ssize_t n = read(fd, chunk, sizeof chunk);
        if (n < 0)
            return -errno;
        if (!fc_grow_add(to, chunk, (size_t)n))
            return -EFBIG;
        if (n == 0)
            return 0;
    }
}

static int read_file(const char *path, fc_grow *to)
{
    /* O_NONBLOCK keeps a path that names a FIFO from blocking the server. */
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0)
        return -errno;
    int error = read_to_end(fd, to);
    close(fd);
    return error;
}

/* Adds the users of the file's lines to `to`, and their names to `seen`. Returns false at the first invalid line. */
static bool read_lines(const server *s, const fc_grow *file, setting_list *seen, fc_grow *to,
                       fc_kv_diagnostic *diagnostic)
{
    size_t at = 0;
    for (uint32_t number = 1; at < file->len; number++) {
        const char *start = file->p + at;
        const char *newline = memchr(start, '\n', file->len - at);
        size_t length = newline ? (size_t)(newline - start) : file->len - at;
        char error[RULE_ERROR_MAX];
        const char *reason = read_line(s, (fc_slice){start, length}, seen, to, error);
        if (reason) {
            snprintf(diagnostic->text, sizeof diagnostic->text, "ACL file %.100s, line %u: %.120s",
                     s->settings.acl_file, number, reason);
            return false;
        }
        at += length + 1;
    }
    return true;
}

/* Appends the configured users to `to`, encoded as settings: those of the ACL file, and the default user if the file
 * lacks it. Returns false after writing the reason to `diagnostic`. */
bool kvs_acl_read_users(const server *s, fc_grow *to, fc_kv_diagnostic *diagnostic)
{
    const char *path = s->settings.acl_file;
    fc_grow file = {.max = SETTINGS_BYTES_MAX};
    int failure = path[0] ? read_file(path, &file) : 0;
    if (failure) {
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot read the ACL file %.150s: %s", path,
                 strerror(-failure));
        free(file.p);
        return false;
    }
    setting_list seen = {0};
    bool valid = read_lines(s, &file, &seen, to, diagnostic);
    if (valid && !kvs_settings_find(&seen, SETTING_USER, DEFAULT_USER)) {
        char error[RULE_ERROR_MAX];
        add_user(s, DEFAULT_USER, (fc_slice){DEFAULT_RULES, strlen(DEFAULT_RULES)}, to, error);
    }
    free(seen.items);
    free(file.p);
    return valid;
}

/* Syncs the directory that contains `path`. Returns 0 or -errno. */
static int sync_parent(const char *path)
{
    char directory[sizeof(((fc_kv_settings *)0)->acl_file)] = ".";
    const char *slash = strrchr(path, '/');
    if (slash)
        snprintf(directory, sizeof directory, "%.*s", (int)(slash - path) + 1, path); /* The slash is kept for "/". */
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    int error = fsync(fd) ? -errno : 0;
    close(fd);
    return error;
}

/* Writes a line for each user. Returns 0 or -errno, which is -EFBIG if the file would be too large to be read back. */
static int write_lines(const server *s, int fd)
{
    size_t total = 0;
    for (uint32_t i = 0; i < acl_of(s)->count; i++) {
        const acl_user *user = acl_of(s)->users[i];
        int length = dprintf(fd, "user %s %s\n", user->name, user->definition);
        if (length < 0)
            return -errno;
        total += (size_t)length;
        if (total > SETTINGS_BYTES_MAX)
            return -EFBIG;
    }
    return 0;
}

/* Atomically and durably replaces the ACL file with the current users. Returns 0 or -errno. */
int kvs_acl_write_users(const server *s)
{
    const char *path = s->settings.acl_file;
    char temporary[sizeof s->settings.acl_file + 8];
    snprintf(temporary, sizeof temporary, "%s.XXXXXX", path);
    int fd = mkostemp(temporary, O_CLOEXEC);
    if (fd < 0)
        return -errno;
    int error = write_lines(s, fd);
    if (!error && (fsync(fd) || rename(temporary, path)))
        error = -errno;
    close(fd);
    if (error)
        unlink(temporary);
    return error ? error : sync_parent(path);
}
