#!/usr/bin/env bash
# Lets cargo-mutants break the functions that decide whether a lock is held, and lists what no test notices.
#
# Usage: mutate.sh [client|state|deadlines]...    without a name, all three, in about an hour on two cores
#
#   client     validity, renewal and loss in the client's core
#   state      grants, tokens and ends in the state machine
#   deadlines  the leader's table of leases
#
# A second run tries only the survivors; delete target/mutate to try all again. Each survivor needs a test, except:
#
# - `<` becomes `<=` in `HoldCell::state` or `Core::extend`: a lock counts as at risk one nanosecond later.
# - `Lease::next_event` ignores that the lease is closing: an unanswered close is given up sooner, but only once the
#   lease has run out.
# - `>` becomes `>=` in `pad_ms`: both branches give 5 there.
# - `>` becomes `>=` in `State::serve`: the path for several keys also grants a single one.
set -euo pipefail
cd "$(dirname "$0")/../.."
out=$PWD/target/mutate
export PATH="$PATH:$PWD/target/tools/mutants/bin"
hash cargo-mutants 2>/dev/null || { echo "$0: run: cargo install --locked cargo-mutants" >&2; exit 2; }

# A copy keeps the faults out of the working tree, and its build serves the next run. The files get new times, or
# cargo would keep the last fault.
copy_tree() {
    mkdir -p "$out/$part/tree"
    git ls-files -z --cached --others --exclude-standard | tar -c --null --files-from=- --ignore-failed-read |
        tar -x --touch -C "$out/$part/tree"
}

# mutate PACKAGE OPTION... -- -- TEST_OPTION...: tries the faults that no earlier call for this part has caught.
mutate() {
    local status=0
    # Many faults make one test fail and another hang. Stopping at the first failure needs an unstable option.
    local unstable='--config=target."cfg(unix)".runner=["env", "RUSTC_BOOTSTRAP=1"]'
    LEASEHOLD_COMMIT=mutant cargo mutants --dir "$out/$part/tree" --in-place --output "$out/$part" --iterate \
        --timeout-multiplier 3 --no-shuffle --cargo-arg="$unstable" \
        --package "$@" -Zunstable-options --fail-fast || status=$?
    # A test that hangs has caught its fault.
    cat "$out/$part/mutants.out/timeout.txt" >>"$out/$part/mutants.out/caught.txt"
    # 2 stands for survivors, and 3 for hangs.
    [[ $status = [023] ]]
}

# The quick tests catch most faults, so the long ones see only the survivors.
client() {
    local lease='renewal_time|schedule_renewal|renew_soon|batch_answered|renewal_answered|take_renewal|::extend|is_routine|validity'
    local end='lease_due|next_event|has_run_out|pop_capped|end_lease|end_one_lease|batch_due|Lease::cap|holds_read|Versions::'
    local cell='valid_until|was_seen_expired|HoldCell::(until|cap|is_capped|release|lose|lost|remaining|state)\b'
    local selection=(leasehold --file 'client-rs/src/core/{cell,flow/*,lease/*}.rs' --re "$lease|$end|$cell" --cargo-arg --lib)
    mutate "${selection[@]}" -- -- core::
    mutate "${selection[@]}" -- -- --ignored sim::
}

state() {
    local files='server/core/src/{acquire,delay,handover,lease,lifecycle,release}.rs'
    local grants='State::(judge|judge_entry|begin_grant|take_place|serve|can_grant|finish_hold|take_hold|held_by)\b'
    local ends='State::(expire|authenticate|end_lease|end_forced|begin_delay|end_delay)\b|same_secret|Term::|pad_ms'
    local selection=(leasehold-core --file "$files" --re "$grants|$ends" --cargo-arg --lib --cargo-arg --test=state)
    mutate "${selection[@]}" -- --
    mutate "${selection[@]}" -- -- --ignored model::
}

deadlines() {
    mutate leasehold-server --file server/src/lease/table.rs --cargo-arg --lib -- -- lease::
    mutate leasehold-server --file server/src/lease/table.rs --cargo-arg --test=simulated -- -- shard::
}

[ $# != 0 ] || set -- client state deadlines
for part; do
    [[ $part =~ ^(client|state|deadlines)$ ]] || { echo "$0: there is no part '$part'" >&2; exit 2; }
    copy_tree
    "$part"
done
echo "Faults that no test has noticed:"
for part; do cat "$out/$part/mutants.out/missed.txt"; done
