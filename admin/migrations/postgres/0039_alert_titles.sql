-- Of an alert about several printers: how many, and in which network. Empty from sites before 0.10.0.
ALTER TABLE alerts ADD COLUMN title TEXT NOT NULL DEFAULT '';
-- The highest `repeats` that was reported since it last opened. A report with a higher one says that the loss has grown,
-- and sets `announced` to 3 until that is sent.
ALTER TABLE alerts ADD COLUMN seen_repeats BIGINT NOT NULL DEFAULT 0;
