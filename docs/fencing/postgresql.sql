-- Lets PostgreSQL refuse clients whose lock has passed to somebody else. Load this once.

CREATE TABLE IF NOT EXISTS fences (
    resource text PRIMARY KEY,
    lowest   bigint NOT NULL    -- the lowest token that is still accepted
);

-- Aborts the transaction if the fencing token is stale. Later holders wait until the transaction
-- ends, so none can come between this check and the writes. For shared locks, pass the token floor.
CREATE OR REPLACE FUNCTION fence(name text, token bigint, floor bigint DEFAULT NULL) RETURNS void AS $$
BEGIN
    floor := coalesce(floor, token);
    INSERT INTO fences VALUES (name, floor) ON CONFLICT DO NOTHING;
    UPDATE fences SET lowest = floor WHERE resource = name AND lowest < floor;
    PERFORM FROM fences WHERE resource = name AND lowest <= token FOR SHARE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'token % is refused: the lock of % has passed on', token, name;
    END IF;
END
$$ LANGUAGE plpgsql;
