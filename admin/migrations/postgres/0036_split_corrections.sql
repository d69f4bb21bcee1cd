-- Corrections of pages that were counted with wrong mono and colour meters. `../sqlite` describes the columns.

ALTER TABLE adjustments ADD COLUMN corrected_ms BIGINT;
ALTER TABLE adjustments ADD COLUMN to_color BIGINT NOT NULL DEFAULT 0;

CREATE TABLE split_reviews (
    site          BIGINT NOT NULL REFERENCES sites (key),
    device        TEXT   COLLATE "C" NOT NULL,
    relearned_ms  BIGINT NOT NULL,
    PRIMARY KEY (site, device)
);
