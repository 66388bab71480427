-- New events are compressed (see `event_compression.py`). Compressed `data` starts with 0x01, and uncompressed `data`
-- with 0xa0 or higher.

-- The hash of the coterie's genesis event. Together with the author, it determines a chain's compression dictionary.
ALTER TABLE chain ADD COLUMN coterie BLOB NOT NULL DEFAULT x'';
UPDATE chain SET coterie = (SELECT digest FROM event ORDER BY position LIMIT 1);
