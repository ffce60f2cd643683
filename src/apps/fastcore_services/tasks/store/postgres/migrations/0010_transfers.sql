-- Records that `fastcore tasks migrate` has filled this schema, so that repeating the command adds no job twice.

CREATE TABLE fastcore.transfers (
    id text PRIMARY KEY,  -- Also stored in the embedded store that the data came from.
    finished timestamptz NOT NULL DEFAULT now()
);
