-- Lets PostgreSQL 13 or newer refuse clients whose lock has passed to somebody else. Load this once.

CREATE TABLE IF NOT EXISTS fences (
    resource text PRIMARY KEY,
    lowest   bigint NOT NULL    -- the lowest token that is still accepted
);

-- Aborts the transaction if the fencing token is stale. A later holder ends the transactions of earlier
-- ones, so none can come between its check and its writes. For shared locks, pass the token floor.
CREATE OR REPLACE FUNCTION fence(name text, token bigint, floor bigint DEFAULT NULL) RETURNS void AS $$
DECLARE
    gate    bigint  := hashtextextended(name, 'fences'::regclass::oid::bigint);
    timeout text    := current_setting('lock_timeout');
    began   timestamptz := clock_timestamp();
    has_xid boolean := pg_current_xact_id_if_assigned() IS NOT NULL;
    known   bigint;
BEGIN
    floor := coalesce(floor, token);
    IF (floor BETWEEN 1 AND token) IS NOT TRUE OR name IS NULL THEN
        RAISE EXCEPTION 'fence needs a name, and the token and the floor of a lock: got %, % and %', name, token, floor;
    END IF;
    -- Shows this transaction's token to its successors, even before it has committed anything.
    PERFORM pg_advisory_xact_lock_shared(gate # token);
    -- Unlike locks of rows, advisory locks queue fairly. Whoever raises the fence passes the gate alone.
    LOOP
        known := coalesce((SELECT lowest FROM fences WHERE resource = name), 0);
        IF known >= floor THEN
            PERFORM pg_advisory_xact_lock_shared(gate) WHERE known <= token;
            EXIT;
        END IF;
        EXIT WHEN pg_try_advisory_xact_lock(gate);
        BEGIN
            PERFORM pg_terminate_backend(pid) FROM (
                SELECT pid FROM pg_locks, LATERAL (SELECT classid::bigint << 32 | objid::bigint) AS lock(id)
                WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND pid <> pg_backend_pid()
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                GROUP BY pid HAVING bool_or(id = gate) AND bool_or(id # gate BETWEEN greatest(known, 1) AND floor - 1)
            ) AS earlier_holders;
            PERFORM set_config('lock_timeout', '100ms', true), pg_advisory_xact_lock(gate);
            PERFORM set_config('lock_timeout', timeout, true);
            EXIT;
        EXCEPTION
            WHEN lock_not_available THEN  -- Another one has got in meanwhile.
                IF timeout <> '0' AND clock_timestamp() > began + timeout::interval THEN RAISE; END IF;
            WHEN insufficient_privilege THEN
                RAISE WARNING 'waiting for an earlier holder of %, which this role may not end: %', name, SQLERRM;
                PERFORM pg_advisory_xact_lock(gate);
                EXIT;
        END;
    END LOOP;
    -- A snapshot that is older than the gate may lack the last writes of an earlier holder.
    IF known < floor AND current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        IF has_xid OR EXISTS (
            SELECT FROM (
                SELECT pg_snapshot_xip(pg_current_snapshot()) UNION ALL
                SELECT generate_series(pg_snapshot_xmax(pg_current_snapshot())::text::bigint,
                                       pg_current_xact_id()::text::bigint)::text::xid8
            ) AS unseen(id) WHERE pg_xact_status(id) = 'committed'
        ) THEN
            RAISE serialization_failure USING MESSAGE = format('could not serialize access: the fence of %s must rise', name),
                HINT = 'Retry, or first call fence by itself under READ COMMITTED.';
        END IF;
    END IF;
    IF known < floor THEN
        INSERT INTO fences VALUES (name, floor) ON CONFLICT (resource) DO UPDATE SET lowest = floor WHERE fences.lowest < floor;
    END IF;
    PERFORM FROM fences WHERE resource = name AND lowest <= token FOR SHARE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'token % is refused: the lock of % has passed on', token, name;
    END IF;
END
$$ LANGUAGE plpgsql;
