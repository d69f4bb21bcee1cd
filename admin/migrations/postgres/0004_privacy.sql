-- The privacy mask of each site that ever had one, and how far the Web Admin is with forgetting the masked fields.
CREATE TABLE privacy (
    site       BIGINT PRIMARY KEY REFERENCES sites (key),
    -- Bits: 1 name, 2 location, 4 address, 8 mac.
    mask       BIGINT NOT NULL,
    -- The fields that are still being forgotten; 0 when that is complete.
    forget     BIGINT NOT NULL,
    -- When the last field was added to the mask.
    since_ms   BIGINT NOT NULL,
    -- The table that is being rewritten, and the last row done.
    step       BIGINT NOT NULL DEFAULT 0,
    after_key  BIGINT NOT NULL DEFAULT 0,
    after_id   TEXT   COLLATE "C" NOT NULL DEFAULT ''
);
