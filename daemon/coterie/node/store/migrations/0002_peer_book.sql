-- The address book: peers, and the connection history of their addresses. Replaces `contact`.
-- Times are Unix milliseconds; 0 means never.

CREATE TABLE known_peer (
    peer   TEXT PRIMARY KEY,
    kind   TEXT NOT NULL CHECK (kind IN ('member', 'neighbour')),
    seen   INTEGER NOT NULL,
    record BLOB NOT NULL                         -- the latest signed peer record; empty if none was received
) STRICT, WITHOUT ROWID;

CREATE TABLE known_address (
    peer       TEXT NOT NULL REFERENCES known_peer (peer) ON DELETE CASCADE,
    rank       INTEGER NOT NULL,
    address    TEXT NOT NULL,                    -- multiaddr without the /p2p suffix
    source     TEXT NOT NULL CHECK (source IN ('given', 'told', 'found')),
    worked     INTEGER NOT NULL,
    failures   INTEGER NOT NULL,                 -- since the last successful connection
    connect_ms INTEGER NOT NULL,
    PRIMARY KEY (peer, rank)
) STRICT, WITHOUT ROWID;

INSERT INTO known_peer SELECT DISTINCT peer, 'member', 0, x'' FROM contact;
INSERT INTO known_address SELECT peer, rank, address, 'told', 0, 0, 0 FROM contact;
DROP TABLE contact;
