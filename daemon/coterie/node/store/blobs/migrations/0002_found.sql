-- The cutoff for legacy blobs, which predate the first version with eviction and are retained until the owner decides.
-- The table has one row.

CREATE TABLE found (
    only     INTEGER PRIMARY KEY CHECK (only = 1),
    until_ms INTEGER NOT NULL                                 -- last-use cutoff in Unix milliseconds; 0 if none
) STRICT;
