-- The initial schema: events, stored byte for byte, and the metadata that must survive a restart.

-- The application ID ('Cote') ensures that another program's database is never modified.
PRAGMA application_id = 0x436f7465;

-- An author's hash chain: events linked through `prev`, back to seq 1.
-- An honest author has one chain. Each fork starts a new chain that branches off after the event `base`,
-- so that two events with the same (author, seq) never share a chain.
CREATE TABLE chain (
    id     INTEGER PRIMARY KEY,
    author TEXT NOT NULL,                        -- peer id
    base   INTEGER REFERENCES event (position)   -- NULL if the chain starts at seq 1
) STRICT;

CREATE TABLE event (
    position INTEGER PRIMARY KEY,                -- insertion order: parents and prev come first
    digest   BLOB NOT NULL UNIQUE CHECK (length(digest) = 32),  -- SHA-256 of data: the CID without its prefix
    chain    INTEGER NOT NULL REFERENCES chain (id),
    seq      INTEGER NOT NULL CHECK (seq >= 1),
    data     BLOB NOT NULL                       -- the exact bytes that were signed
) STRICT;

-- Every index ends with the rowid, so this one orders a chain's events by position.
CREATE INDEX event_of_chain ON event (chain);

-- The addresses at which members were last reached.
CREATE TABLE contact (
    peer    TEXT NOT NULL,
    rank    INTEGER NOT NULL,                    -- dial order
    address TEXT NOT NULL,                       -- multiaddr without /p2p
    PRIMARY KEY (peer, rank)
) STRICT, WITHOUT ROWID;

CREATE TABLE note (
    key   TEXT PRIMARY KEY,
    value TEXT NOT NULL
) STRICT, WITHOUT ROWID;
