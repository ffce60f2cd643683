/* Flips one bit in a closed store. Opening, reading or verifying must detect it, unless the bit is unused. Reads must
 * never return wrong data.
 *
 * FASTCORE_FLIPS sets the number of flips. */
#include "crash_workload.h"
#include "test/support/check.h"

#define FLIPS 150
#define FILES_MAX 256

typedef struct files {
    char names[FILES_MAX][FC_DISK_NAME_MAX + 1];
    size_t n;
} files;

static int collect(void *ctx, const char *name)
{
    files *f = ctx;
    const char *end = strlen(name) > 4 ? name + strlen(name) - 4 : name;
    if (f->n < FILES_MAX && strcmp(end, "lock") != 0 && strcmp(end, "LOCK") != 0 && strncmp(name, "cp", 2) != 0)
        snprintf(f->names[f->n++], sizeof f->names[0], "%s", name);
    return 0;
}

static int by_name(const void *a, const void *b) { return strcmp(a, b); }

static unsigned long refused[WATCH_KINDS], errors[WATCH_KINDS], verified[WATCH_KINDS], unseen[WATCH_KINDS];

static bool is_damage(int error)
{
    return error == FC_STORE_ECORRUPT || error == FC_STORE_EFORMAT || error == FC_TABLE_ECORRUPT;
}

/* Check scans in both directions and point lookups. Returns 1 if corruption was detected, or 0. */
static int read_all(workload *w)
{
    model *m = &w->m;
    int damage = 0;
    for (uint32_t space = 0; space < SPACES; space++) {
        const model_space *keyspace = &m->spaces[space];
        if (keyspace->presence != SPACE_PRESENT)
            continue;
        const cell *want = m->now.cells[space];
        for (int back = 0; back < 2; back++) {
            cell seen[KEYS];
            int error = model_scan(m, w->store, keyspace->id, NULL, back, seen);
            damage = damage || is_damage(error);
            if (error < 0 && !is_damage(error))
                model_fail(m, "scan returned unexpected error %d", error);
            for (uint32_t i = 0; i < KEYS; i++) /* Entries returned before an error must be correct. */
                if ((error == 0 || seen[i].version) && !cell_same(&want[i], &seen[i], m->clock_ms))
                    model_fail(m, "scan returned version %lu of key %u, expected %lu", (unsigned long)seen[i].version,
                               i, (unsigned long)want[i].version);
        }
        for (int n = 0; n < 40; n++) {
            int error = model_get_some(m, w->store, keyspace->id, NULL, want, &w->rng);
            damage = damage || is_damage(error);
            if (error < 0 && !is_damage(error))
                model_fail(m, "get returned unexpected error %d", error);
        }
    }
    return damage;
}

static int verify(fc_disk *disk, const char *name)
{
    fc_table *t;
    fc_codecs codecs;
    fc_codecs_open(&codecs);
    int status = fc_table_open(disk, name, NULL, &codecs, NULL, &t);
    if (status == 0) {
        fc_table_check check = {0};
        while ((status = fc_table_verify(t, &check)) == 1)
            ;
        fc_table_close(t);
    }
    fc_codecs_close(&codecs);
    return status;
}

static void flip(uint64_t number)
{
    uint64_t rng = number;
    workload *w = work_new(check_seed(1 + number / 8), &(fc_disk_sim_options){.seed = 1});
    work_open(w);
    work_rounds(w, 200);
    work_close(w);
    CHECK(w->m.failure[0] == '\0');
    files found = {0};
    CHECK(fc_disk_list(w->disk, "", collect, &found) == 0 && found.n > 3);
    qsort(found.names, found.n, sizeof found.names[0], by_name);
    const char *name = found.names[fc_hash_next(&rng) % found.n];
    watch_kind what = watch_name(name);
    fc_file *f;
    CHECK(fc_disk_file(w->disk, name, FC_FILE_READ, &f) == 0);
    uint64_t bits = 8 * (uint64_t)fc_file_size(f), bit = bits ? fc_hash_next(&rng) % bits : 0;
    fc_file_close(f);
    CHECK(fc_disk_sim_flip(w->disk, name, bit) == 0 || bits == 0);

    fc_damage damage = {.name = ""};
    int error = fc_store_open(w->disk, &w->options, &damage, &w->store);
    if (error < 0) {
        w->store = NULL;
        refused[what]++;
        CHECK(is_damage(error) && damage.what && strcmp(damage.name, name) == 0);
    } else if (read_all(w)) {
        errors[what]++;
        CHECK(fc_store_damage(w->store, &damage) && damage.what && strcmp(damage.name, name) == 0);
    } else {
        int status = what == WATCH_TABLE ? verify(w->disk, name) : 0;
        (status == FC_TABLE_ECORRUPT ? verified : unseen)[what]++;
        /* Flips may go undetected only in unused WAL space, a final seal record or an obsolete table. */
        CHECK(status == FC_TABLE_ECORRUPT || what == WATCH_LOG || what == WATCH_MANIFEST || status == -ENOENT);
    }
    CHECK(w->m.failure[0] == '\0' && check_failed == 0);
    if (w->m.failure[0] || check_failed)
        fprintf(stderr, "flip %lu, of bit %lu in %s: %s (open %d)\n", (unsigned long)number, (unsigned long)bit, name,
                w->m.failure, error);
    w->dead = true;
    work_free(w);
}

int main(void)
{
    const char *text = getenv("FASTCORE_FLIPS"), *only = getenv("FASTCORE_FLIP");
    unsigned long flips = text ? strtoul(text, NULL, 10) : FLIPS, seen = 0;
    if (only) {
        flip(strtoul(only, NULL, 10));
        return check_done("store_bit_flips");
    }
    for (uint64_t i = 0; i < flips && check_failed == 0; i++)
        flip(i);
    for (int what = 0; what < WATCH_KINDS; what++) {
        seen += refused[what] + errors[what] + verified[what];
        if (refused[what] + errors[what] + verified[what] + unseen[what])
            printf("  %-9s detected on open %lu, on read %lu, on verify %lu; harmless %lu\n", WATCH_KIND_NAMES[what],
                   refused[what], errors[what], verified[what], unseen[what]);
    }
    CHECK(seen > flips / 2);
    return check_done("store_bit_flips");
}
