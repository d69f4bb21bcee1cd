-- Corrections of pages that were counted with wrong mono and colour meters.

-- The beginning of the period whose pages it corrects; NULL for an adjustment that a user typed.
ALTER TABLE adjustments ADD COLUMN corrected_ms INTEGER;
-- The pages of that period that it moves from mono to colour, or whose price it corrects so.
ALTER TABLE adjustments ADD COLUMN to_color INTEGER NOT NULL DEFAULT 0;

-- The last change of a device's meters after which a user has corrected or accepted the earlier pages.
CREATE TABLE split_reviews (
    site          INTEGER NOT NULL REFERENCES sites (key),
    device        TEXT    NOT NULL,
    relearned_ms  INTEGER NOT NULL,
    PRIMARY KEY (site, device)
);
