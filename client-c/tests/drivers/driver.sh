#!/usr/bin/env bash
# Calls the command line in $1 as its input says. See tests/library/languages/driver.rs.
# It knows only `connect` and `lock`.
set -u
leasehold=$1
# By the id of a client.
declare -A endpoints ttls ways pipes

# Turns the output of `leasehold pipe` into replies. $1 is the id of the client.
translate() {
    sed -nuE -e "s/.*\"event\":\"ready\".*/$1 ok/p" \
        -e 's/.*"id":([0-9]+).*"ok":true.*"token":([0-9]+).*/\1 \2/p' \
        -e 's/.*"error":"(held|timed_out)".*"id":([0-9]+).*/\2 taken/p' \
        -e 's/.*"error":"(no_quorum|unreachable|deadline)".*"id":([0-9]+).*/\2 away/p' \
        -e 's/.*"id":([0-9]+).*/\1 &/p'
}

# Runs `leasehold` for request $1, and replies with the fencing token or the reason for its exit.
run() {
    "$leasehold" "${@:2}" | sed -nuE "s/^(leads .* )?([0-9]+)$/$1 \2/p"
    case ${PIPESTATUS[0]} in
    0) ;;
    120) echo "$1 taken" ;;
    122 | 124) echo "$1 away" ;;
    *) echo "$1 exit code ${PIPESTATUS[0]}" ;;
    esac
}

while read -r id verb target words; do
    declare -A option=()
    for word in $words; do option[${word%%=*}]=${word#*=}; done
    if [ "$verb" = connect ]; then
        endpoints[$id]=$target ttls[$id]=${option[ttl]}ms ways[$id]=${option[way]}
        if [ "${option[way]}" = pipe ]; then
            exec {input}> >("$leasehold" pipe --endpoints "$target" --ttl "${ttls[$id]}" |
                translate "$id")
            pipes[$id]=$input
        else
            echo "$id ok"
        fi
        continue
    fi
    key=${option[key]} wait=${option[wait]+${option[wait]}ms}
    flags=(--endpoints "${endpoints[$target]}" --ttl "${ttls[$target]}" --wait "${wait:-forever}")
    case ${ways[$target]} in
    lock) run "$id" lock "${flags[@]}" "$key" -- printenv LEASEHOLD_TOKEN & ;;
    lead) run "$id" elect "${flags[@]}" "$key" me & ;;
    pipe) printf '{"id":%s,"op":"acquire","key":"%s","wait_ms":%s}\n' \
        "$id" "$key" "${option[wait]-null}" >&"${pipes[$target]}" ;;
    esac
done
