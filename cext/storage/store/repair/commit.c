/* Commits a repair. This order keeps the store repairable after a crash at any point:
 *   1. Link the replaced files into lost/ and sync it.
 *   2. Start a new WAL after the corrupt one. The gap between them prevents the store from opening until the old WAL is
 *   removed.
 *   3. Install the new manifest.
 *   4. Unlink the replaced files and intermediate tables.
 *   5. Record where the new WAL begins. From then on, older segments would count as removed. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

#include "repair.h"

#define LOG_ALIGN 4096u
/* Number of sequence numbers to skip after WAL records were lost. Clients may have seen the lost numbers as key
 * versions, so they must not be reused. */
#define SEQ_GAP (1ull << 32)

static int move_log(fc_store_repair *r)
{
    char name[24];
    int error = 0;
    for (size_t i = 0; i < fc_wal_scan_get_report(r->log)->segments && error == 0; i++) {
        fc_wal_scan_name(r->log, i, name);
        error = repair_move(r, name);
    }
    return error;
}

/* Choose an unused name in lost/, which may hold files from an earlier repair. */
static void choose_name(fc_store_repair *r, repair_name *m)
{
    snprintf(m->to, sizeof m->to, REPAIR_LOST "/%s", m->from);
    for (unsigned i = 1; store_path_exists(r->disk, m->to) == 1; i++)
        snprintf(m->to, sizeof m->to, REPAIR_LOST "/%s.%u", m->from, i);
}

/* Hard-link the replaced files into the lost/ directory. If hard links are unsupported, remove_old moves the files
 * there later. */
static int link_moved(fc_store_repair *r)
{
    if (r->moved_n == 0)
        return 0;
    int error = fc_disk_make_dir(r->disk, REPAIR_LOST);
    for (size_t i = 0; i < r->moved_n && error == 0; i++) {
        repair_name *m = &r->moved[i];
        choose_name(r, m);
        error = fc_disk_link(r->disk, m->from, m->to);
        m->linked = error == 0;
        if (error == -EPERM || error == -EOPNOTSUPP || error == -ENOENT)
            error = 0;
    }
    if (error == 0)
        error = fc_disk_sync_dir(r->disk, REPAIR_LOST);
    return error == 0 ? fc_disk_sync_dir(r->disk, "") : error;
}

static int begin_log(fc_store_repair *r)
{
    uint32_t salt;
    uint64_t from = fc_wal_scan_get_report(r->log)->beyond;
    from = from > r->inventory.log_begin ? from : r->inventory.log_begin;
    from = (from + LOG_ALIGN) & ~(uint64_t)(LOG_ALIGN - 1);
    if (getrandom(&salt, sizeof salt, 0) < 0)
        return -errno;
    r->inventory.log_begin = from;
    return fc_wal_begin_at(r->disk, from, salt);
}

/* Raise the store's last sequence number to at least the highest one in any table or WAL record. If the manifest was
 * lost, also set the position at which WAL replay starts. */
static void advance_counters(fc_store_repair *r)
{
    inventory *v = &r->inventory;
    v->last_seq = r->last_seq > v->last_seq ? r->last_seq : v->last_seq;
    const fc_wal_scan_report *log = fc_wal_scan_get_report(r->log);
    if (r->report.manifest_lost && !r->log_damaged)
        /* Repair has copied the whole WAL into tables, so the next open has nothing to replay. */
        v->log_begin = log->segments ? log->end : 0;
    for (size_t i = 0; i < v->n; i++) {
        const inventory_keyspace *ks = &v->keyspaces[i];
        v->last_seq = ks->flushed_seq > v->last_seq ? ks->flushed_seq : v->last_seq;
        for (size_t k = 0; k < ks->n; k++)
            v->last_seq = ks->tables[k].meta.last_seq > v->last_seq ? ks->tables[k].meta.last_seq : v->last_seq;
    }
    v->last_seq += r->log_damaged ? SEQ_GAP : 0;
}

static int put_manifest(fc_store_repair *r)
{
    fc_edit e = {0};
    fc_manifest *m;
    uint64_t number = r->inventory.next_file++;
    advance_counters(r);
    inventory_edit(&r->inventory, &e);
    /* Creating the manifest also syncs the store's directory. */
    int error = e.error ? e.error : fc_manifest_create(r->disk, number, &e, &m);
    if (error == 0)
        fc_manifest_close(m);
    fc_edit_free(&e);
    return error;
}

/* Remove replaced files and unused tables. CURRENT stays, because it now refers to the new manifest. */
static int remove_old(fc_store_repair *r)
{
    char name[STORE_NAME];
    int error = 0;
    for (size_t i = 0; i < r->moved_n && error == 0; i++) {
        const repair_name *m = &r->moved[i];
        if (strcmp(m->from, "CURRENT") == 0)
            continue;
        error = m->linked ? fc_disk_remove(r->disk, m->from) : fc_disk_rename(r->disk, m->from, m->to);
        error = error == -ENOENT ? 0 : error;
    }
    for (size_t i = 0; i < r->created.n && error == 0; i++)
        if (!inventory_has_table(&r->inventory, r->created.items[i])) {
            store_table_name(name, r->created.items[i]);
            error = fc_disk_remove(r->disk, name);
            error = error == -ENOENT ? 0 : error;
        }
    if (error == 0 && r->moved_n)
        error = fc_disk_sync_dir(r->disk, REPAIR_LOST);
    return error == 0 ? fc_disk_sync_dir(r->disk, "") : error;
}

static int list_moved(fc_store_repair *r)
{
    r->moved_names = malloc((r->moved_n + 1) * sizeof *r->moved_names);
    for (size_t i = 0; r->moved_names && i < r->moved_n; i++)
        r->moved_names[i] = r->moved[i].to;
    return r->moved_names ? 0 : -ENOMEM;
}

int repair_commit(fc_store_repair *r)
{
    if (!r->report.changed)
        return 0;
    int error = r->log_damaged ? move_log(r) : 0;
    if (error == 0)
        error = list_moved(r);
    if (error == 0)
        error = link_moved(r);
    if (error == 0 && r->log_damaged)
        error = begin_log(r);
    if (error == 0) {
        /* Keep the new tables even if a later step fails, because the manifest may then refer to them. */
        r->committed = true;
        error = put_manifest(r);
    }
    if (error == 0)
        error = remove_old(r);
    if (error == 0 && r->log_damaged)
        error = fc_wal_record_beginning(r->disk, r->inventory.log_begin);
    return error;
}
