-- The ids of the devices that held a reading before, the latest first, each followed by a space. NULL if it never moved.
-- The preview of an undo finds by them which readings a merge has moved.
ALTER TABLE readings ADD COLUMN former_devices TEXT;
