#include "fc/storage/names.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#define RENEW_SUFFIX ".renew"

int fc_names_sync(fc_disk *d)
{
    /* Without the lock, this sync could succeed and return before a concurrent one has recorded its failure. */
    pthread_mutex_lock(&d->names_lock);
    int error = fc_names_error(d);
    if (error == 0)
        error = fc_disk_sync_dir(d, "");
    if (error != -EMFILE && error != -ENFILE)
        __atomic_store_n(&d->names_error, error, __ATOMIC_RELAXED);
    pthread_mutex_unlock(&d->names_lock);
    return error;
}

int fc_names_error(fc_disk *d) { return __atomic_load_n(&d->names_error, __ATOMIC_RELAXED); }

int fc_names_renew(fc_disk *d, const char *name)
{
    char temporary[FC_DISK_NAME_MAX + 1];
    if (snprintf(temporary, sizeof temporary, "%s" RENEW_SUFFIX, name) >= (int)sizeof temporary)
        return -ENAMETOOLONG;
    int error = fc_disk_rename(d, name, temporary);
    if (error == 0)
        error = fc_disk_rename(d, temporary, name);
    if (error == 0)
        error = fc_names_sync(d);
    return error;
}

/* Copy `name` to `ctx` and stop the listing if it is the temporary name of a renewal. */
static int find_interrupted(void *ctx, const char *name)
{
    size_t length = strlen(name);
    size_t suffix_length = strlen(RENEW_SUFFIX);
    if (length <= suffix_length || strcmp(name + length - suffix_length, RENEW_SUFFIX) != 0)
        return 0;
    snprintf(ctx, FC_DISK_NAME_MAX + 1, "%s", name);
    return 1;
}

int fc_names_recover(fc_disk *d)
{
    char temporary[FC_DISK_NAME_MAX + 1];
    char name[FC_DISK_NAME_MAX + 1];
    int found;
    __atomic_store_n(&d->names_error, 0, __ATOMIC_RELAXED);
    /* These renames need no sync. The name is still in doubt, so the caller renews it. */
    while ((found = fc_disk_list(d, "", find_interrupted, temporary)) == 1) {
        strcpy(name, temporary);
        name[strlen(name) - strlen(RENEW_SUFFIX)] = '\0';
        int error = fc_disk_rename(d, temporary, name);
        if (error < 0)
            return error;
    }
    return found;
}
