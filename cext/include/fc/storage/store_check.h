/* Integrity checking and repair of a store. See docs/storage/operations.md.
 *
 * Both run in steps, so callers can report progress or cancel, and both hold the store's lock file. A check verifies
 * CURRENT, the manifest, every table block, table metadata, level ordering and the WAL. It writes nothing but the lock
 * file.
 *
 * Neither object is thread-safe. */
#pragma once

#include "fc/storage/store.h"

/* --- problems --------------------------------------------------------------------------------------------------- */

typedef enum fc_problem_kind {
    FC_PROBLEM_DAMAGE = 1, /* A file is corrupt. */
    FC_PROBLEM_MISSING,    /* A required file is missing. */
    FC_PROBLEM_LEFTOVER,   /* A harmless unreferenced file, which the next open deletes. */
} fc_problem_kind;

typedef struct fc_problem {
    fc_problem_kind kind;
    fc_damage damage;
} fc_problem;

#define FC_PROBLEMS_MAX 65536u /* Problems beyond this limit are counted but not stored. */

/* --- checking --------------------------------------------------------------------------------------------------- */

typedef struct fc_store_check fc_store_check;

typedef struct fc_store_check_report {
    uint64_t bytes_done, bytes; /* Progress through the tables and the WAL. */
    uint64_t keyspaces, tables, blocks, entries;
    /* Number of WAL records, and bytes of unacknowledged writes that a crash left incomplete. */
    uint64_t log_records, log_torn_bytes;
    uint64_t damages, missing, leftovers;
    bool manifest; /* The manifest was readable, and tables were checked against it. */
} fc_store_check_report;

/* Start checking a closed store. Returns 0, FC_STORE_EMISSING, FC_STORE_ELOCKED if it is open, or another error. */
int fc_store_check_open(fc_disk *disk, fc_store_check **out);
/* Start checking the current tables of an open store, but not its WAL or manifest. Close the check before the store. */
int fc_store_check_live(fc_store *s, fc_store_check **out);
/* Run one step of the check. Returns 1 if more remains, 0 when done, or an error. Finding corruption is not an
 * error. */
int fc_store_check_step(fc_store_check *c);
void fc_store_check_get_report(const fc_store_check *c, fc_store_check_report *out);
/* Set *out to the problems found so far and return their count. */
size_t fc_store_check_problems(const fc_store_check *c, const fc_problem **out);
void fc_store_check_close(fc_store_check *c);

/* --- repairing -------------------------------------------------------------------------------------------------- */

/* A repair in progress. Repair works as follows:
 *   - Intact tables are kept. A corrupt table is replaced by a copy of its intact blocks.
 *   - Without a usable manifest, levels are unknown, so all tables on disk are merged per keyspace. Keyspace names and
 *     options are salvaged from any manifest.
 *   - The intact records of a corrupt WAL are converted to tables, and a new WAL starts after it. Data lost from a
 *     table is restored from the WAL where possible.
 *   - Corrupt and replaced files are moved to the directory "lost", never deleted.
 *
 * Invariants:
 *   1. Every resulting entry comes from an intact block or record and keeps its sequence number.
 *   2. Readers see the newest surviving version of each key. If a tombstone was lost, deleted data may reappear.
 *   3. New sequence and file numbers exceed all that were seen.
 *   4. After a crash, repair can run again without further loss.
 *   5. An intact store is not modified. */
typedef struct fc_store_repair fc_store_repair;

/* Describes data that repair could not recover. */
typedef struct fc_store_loss {
    fc_damage damage;
    uint64_t bytes; /* File bytes lost. */
    uint32_t keyspace;
    bool keyspace_known, from_known, to_known;
    fc_slice from, to;  /* All lost keys are within [from, to]. */
    uint64_t first_seq; /* Lower bound on the lost sequence numbers, or 0 if unknown. */
} fc_store_loss;

typedef struct fc_store_repair_report {
    uint64_t bytes_done, bytes;
    uint64_t tables_sound, tables_salvaged, tables_lost, tables_written;
    uint64_t entries_salvaged; /* Entries recovered from corrupt tables. */
    uint64_t log_records;      /* WAL records replayed into tables. */
    /* Keyspaces whose tables were merged into the last level, because their original levels were unknown. */
    uint64_t keyspaces_rebuilt;
    uint64_t bytes_lost;
    bool changed; /* False if there was nothing to repair. */
    bool manifest_lost, log_replaced;
} fc_store_repair_report;

/* Start repairing a closed store. Returns 0, FC_STORE_EMISSING, FC_STORE_ELOCKED or another error. */
int fc_store_repair_open(fc_disk *disk, fc_store_repair **out);
/* Run one step of the repair. Returns 1 if more remains, 0 when done, or an error. After an error, run repair again. */
int fc_store_repair_step(fc_store_repair *r);
void fc_store_repair_get_report(const fc_store_repair *r, fc_store_repair_report *out);
/* Set *out to the losses found so far and return their count. */
size_t fc_store_repair_losses(const fc_store_repair *r, const fc_store_loss **out);
/* Get the name of the keyspace `id`. Returns false if it is unknown. */
bool fc_store_repair_keyspace(const fc_store_repair *r, uint32_t id, fc_slice *name);
/* Set *out to the names of the corrupt or replaced files that the repair moved to the directory "lost", and return
 * their count. */
size_t fc_store_repair_moved(const fc_store_repair *r, const char *const **out);
/* Free the repair and release the lock file. Deletes its output tables if it did not commit. */
void fc_store_repair_close(fc_store_repair *r);
