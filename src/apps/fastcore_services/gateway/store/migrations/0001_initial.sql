-- SQLite runs this file too, after the replacements in sqlite.py. Times are Unix times in seconds.

-- Named counters. Updating one locks it until the end of the transaction.
CREATE TABLE fastcore.gateway_counters (name text PRIMARY KEY, value bigint NOT NULL);
INSERT INTO fastcore.gateway_counters VALUES
    ('identity', (random() * 1e15)::bigint),        -- tells this store and its restored backups from any other
    ('changes', 0), ('usage', 0),                   -- the number of each journal's last entry
    ('changes prunable', 0), ('usage prunable', 0), -- those numbers at the last maintenance
    ('usage folded', 0),                            -- the last entry that gateway_usage includes
    ('maintained', 0);                              -- the time of the last maintenance

CREATE TABLE fastcore.gateway_journals (
    journal text NOT NULL,
    number bigint NOT NULL,
    id text NOT NULL,
    payload bytea,
    PRIMARY KEY (journal, number)
);
INSERT INTO fastcore.gateway_journals
SELECT name, 0, CAST((random() * 1e15)::bigint AS text), NULL FROM fastcore.gateway_counters
WHERE name IN ('changes', 'usage');

-- `document` is null for a version that returns the gateways to their own config files.
CREATE TABLE fastcore.gateway_versions (
    number bigint PRIMARY KEY,
    created double precision NOT NULL,
    author text NOT NULL,
    source text NOT NULL,
    document text,
    plans text
);

-- `groups` repeats those of the document for searches, with a space around each.
CREATE TABLE fastcore.gateway_consumers (
    name text COLLATE "C" PRIMARY KEY,
    plan text NOT NULL,
    groups text NOT NULL,
    document text NOT NULL
) /* clustered */;

-- A revoked key stays, so that loading an old file does not bring it back.
CREATE TABLE fastcore.gateway_keys (
    sha256 text PRIMARY KEY,
    consumer text NOT NULL,
    is_revoked integer NOT NULL
) /* clustered */;

CREATE TABLE fastcore.gateway_revocations (
    mark text COLLATE "C" PRIMARY KEY,
    revoked double precision NOT NULL,
    expires double precision NOT NULL
) /* clustered */;

-- `period` is a day, such as 2027-01-31, or a month, such as 2027-01. A month's row is the sum of its days.
CREATE TABLE fastcore.gateway_usage (
    period text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    units bigint NOT NULL,
    requests bigint NOT NULL,
    PRIMARY KEY (period, consumer)
) /* clustered */;

CREATE TABLE fastcore.gateway_key_uses (
    consumer text COLLATE "C" NOT NULL,
    slot integer NOT NULL,
    used double precision NOT NULL,
    PRIMARY KEY (consumer, slot)
) /* clustered */;

-- The last batch of usage that each gateway has appended, so that sending it again does not count it twice.
CREATE TABLE fastcore.gateway_writers (id text PRIMARY KEY, sequence bigint NOT NULL, seen double precision NOT NULL);

CREATE TABLE fastcore.gateway_instances (
    id text PRIMARY KEY,
    name text NOT NULL,
    seen double precision NOT NULL,
    report text NOT NULL
);

-- What has been imported from version 0.1, so that an import can be repeated.
CREATE TABLE fastcore.gateway_imports (source text COLLATE "C" PRIMARY KEY, state text NOT NULL);
