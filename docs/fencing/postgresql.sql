-- Lets PostgreSQL 13 or newer refuse clients whose lock has passed to somebody else. Load this once.
--
-- The function keeps no state in the connection. Only a call that raises the fence blocks others. Its limits:
--
-- Waits. A call gives up with lock_not_available after your lock_timeout, or else after a minute.
--
-- Roles. A successor ends the stuck transactions of earlier holders, even in COPY. A role may end the connections
-- that have logged in as it does, also after SET ROLE, unless they are a superuser's. If the holders log in with
-- different roles, grant them pg_signal_backend, or set idle_in_transaction_session_timeout. Otherwise the
-- successor gets a warning, and waits for the earlier transactions.
--
-- PgBouncer. A successor needs a free connection of the pool, so set idle_transaction_timeout if a frozen holder
-- can take them all. If a stuck transaction ends just when the function ends it, the pool may have given its
-- connection to another client, whose query then fails.
--
-- REPEATABLE READ and SERIALIZABLE. A call fails with "could not serialize access" if the fence has risen since
-- the transaction began. A call that would raise the fence also fails if it is not the transaction's first write,
-- or if any other transaction has committed meanwhile. Retry as usual. To avoid the second case, first call the
-- function by itself under READ COMMITTED.
--
-- Many resources. A transaction takes up to three advisory locks for each, which count against
-- max_locks_per_transaction.

CREATE TABLE IF NOT EXISTS fences (
    resource text PRIMARY KEY,
    lowest   bigint NOT NULL    -- the lowest token that is still accepted
);

-- Aborts the transaction if the fencing token is stale. A later holder waits for the transactions of earlier
-- ones, and ends those that are stuck, so none can come between its check and its writes. For shared locks, pass
-- the token floor.
CREATE OR REPLACE FUNCTION fence(name text, token bigint, floor bigint DEFAULT NULL) RETURNS void AS $$
DECLARE
    gate     bigint   := hashtextextended(name, 'fences'::regclass::oid::bigint);
    role     text     := current_setting('role');
    timeout  text     := current_setting('lock_timeout');
    longest  interval := coalesce(nullif(timeout::interval, '0'), '1 min');
    patience interval := least('500 ms', longest / 2, nullif(current_setting('statement_timeout')::interval, '0') / 2);
    ends     timestamptz := clock_timestamp() + longest;
    has_xid  boolean  := pg_current_xact_id_if_assigned() IS NOT NULL;
    earlier  text[];
    awaited  text[];
    holder   record;
    acting   text;
    pause    interval;
    denial   text;
    known    bigint;
BEGIN
    floor := coalesce(floor, token);
    IF (floor BETWEEN 1 AND token) IS NOT TRUE OR name IS NULL THEN
        RAISE EXCEPTION 'fence needs a name, and the token and the floor of a lock: got %, % and %', name, token, floor;
    END IF;
    PERFORM set_config('lock_timeout', '1min', true) WHERE timeout = '0';
    -- Shows this transaction's token to its successors, even before it has committed anything, and that it is for this gate.
    PERFORM pg_advisory_xact_lock_shared((token >> 32)::int, token::bit(32)::int), pg_advisory_xact_lock_shared(gate # token);
    -- Unlike locks of rows, advisory locks queue fairly. Whoever raises the fence passes the gate alone.
    LOOP
        known := coalesce((SELECT lowest FROM fences WHERE resource = name), 0);
        IF known >= floor THEN
            PERFORM pg_advisory_xact_lock_shared(gate) WHERE known <= token;
            EXIT;
        END IF;
        EXIT WHEN pg_try_advisory_xact_lock(gate);
        IF clock_timestamp() >= ends THEN
            RAISE lock_not_available USING MESSAGE = format('the fence of %s stays taken (lock timeout)%s', name, ': ' || denial);
        END IF;
        awaited := earlier;
        earlier := NULL;
        FOR holder IN
            WITH held AS (
                SELECT pid, virtualtransaction AS xact, objsubid AS keys, classid::bigint << 32 | objid::bigint AS id FROM pg_locks
                WHERE locktype = 'advisory' AND granted AND pid <> pg_backend_pid()
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
            ), stale AS (
                SELECT pid, xact, id FROM held WHERE keys = 2 AND id BETWEEN 1 AND floor - 1
                INTERSECT SELECT pid, xact, id # gate FROM held
            )
            SELECT pid, xact FROM stale INTERSECT SELECT pid, xact FROM held WHERE id = gate
        LOOP
            -- Stuck is only a transaction that was there before the last pause too.
            IF (holder.xact = ANY (awaited)) IS NOT TRUE THEN
                earlier := earlier || holder.xact;
                CONTINUE;
            END IF;
            -- After SET ROLE, it may take the role that has logged in to end its own connections.
            FOREACH acting IN ARRAY ARRAY[role, 'none'] LOOP
                BEGIN
                    PERFORM set_config('role', acting, true) WHERE acting <> role;
                    PERFORM pg_terminate_backend(holder.pid);
                    PERFORM set_config('role', role, true) WHERE acting <> role;
                    denial := NULL;
                    EXIT;
                EXCEPTION WHEN insufficient_privilege THEN
                    denial := coalesce(denial, SQLERRM);
                END;
            END LOOP;
            IF denial IS NOT NULL THEN
                RAISE WARNING 'waiting for an earlier holder of %, which this role may not end: %', name, denial;
            END IF;
        END LOOP;
        -- PostgreSQL looks for a deadlock only in a wait that lasts.
        pause := CASE WHEN earlier IS NULL OR denial IS NOT NULL THEN 2 * current_setting('deadlock_timeout')::interval ELSE patience END;
        BEGIN
            PERFORM set_config('lock_timeout', greatest(1, 1000 * extract(epoch FROM least(pause, ends - clock_timestamp())))::int::text, true);
            PERFORM pg_advisory_xact_lock(gate);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', timeout, true);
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
