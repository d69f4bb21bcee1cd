-- The privacy mask of each site that ever had one, and how far the Web Admin is with forgetting the masked fields.
CREATE TABLE privacy (
    site       INTEGER PRIMARY KEY REFERENCES sites (key),
    -- Bits: 1 name, 2 location, 4 address, 8 mac.
    mask       INTEGER NOT NULL,
    -- The fields that are still being forgotten; 0 when that is complete.
    forget     INTEGER NOT NULL,
    -- When the last field was added to the mask.
    since_ms   INTEGER NOT NULL,
    -- The table that is being rewritten, and the last row done.
    step       INTEGER NOT NULL DEFAULT 0,
    after_key  INTEGER NOT NULL DEFAULT 0,
    after_id   TEXT    NOT NULL DEFAULT ''
);
