-- What the first run asks for. `public_address` is `HOST:PORT`.
ALTER TABLE console ADD COLUMN company TEXT;
ALTER TABLE console ADD COLUMN public_address TEXT;
