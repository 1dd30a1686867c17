#!/usr/bin/env bash
# An object of an S3-compatible store that one holder of a lock at a time may change:
#     leasehold lock reports/today -- ./s3.sh https://s3.example.com/bucket/today COMMAND...
# The command gets the content on its standard input, and prints the new one. Without a command, this
# prints the content, also outside a lock. Needs curl 7.87 or later.
#
# The object's first line, "fence: NUMBER", is the lowest token that is still accepted. S3 cannot
# compare tokens, but it can refuse an upload if the object's ETag has changed. So each holder first
# raises the fence, which makes an earlier holder's upload fail. A fence in metadata would not change
# the ETag: that upload would succeed if the new holder had only read, or had written the same bytes.
set -euo pipefail
url=$1
shift
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
fail() { echo "$url: $*" >&2; exit 1; }

# s3 BODY OPTION... sends a request, sets $status and $etag, and leaves the answer in $files/answer.
s3() {
    local hash result
    hash=$(sha256sum < "$1")
    shift
    : > "$files/answer"
    # Every user of the machine can see arguments, so the credentials are none.
    result=$(curl --silent --show-error --aws-sigv4 "aws:amz:${AWS_REGION:-us-east-1}:s3" \
        --header "x-amz-content-sha256: ${hash%% *}" --output "$files/answer" \
        --write-out '%{http_code} %header{etag}' --config - "$@" "$url" <<END
user = "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"
${AWS_SESSION_TOKEN:+header = \"x-amz-security-token: $AWS_SESSION_TOKEN\"}
END
    ) || exit 1
    read -r status etag <<< "$result"
}

# Reads the object into $lowest and $files/content.
get() {
    s3 /dev/null
    case $status in
        200) unchanged="If-Match: $etag" ;;
        404) unchanged="If-None-Match: *"; : > "$files/answer" ;;
        *) fail "$status $(cat "$files/answer")" ;;
    esac
    lowest=$(LC_ALL=C sed -n '1s/^fence: \([1-9][0-9]*\)$/\1/p; q' "$files/answer")
    tail -n "+$((lowest ? 2 : 1))" "$files/answer" > "$files/content"
}

# put FILE writes the fence and this content. Returns 1 if the object has changed meanwhile.
put() {
    { echo "fence: $lowest" && cat "$1"; } > "$files/object" || exit 1
    s3 "$files/object" --upload-file "$files/object" --header "$unchanged"
    case $status in
        200) unchanged="If-Match: $etag" ;;
        409 | 412) return 1 ;;
        *) fail "$status $(cat "$files/answer")" ;;
    esac
}

check() { ((token >= lowest)) || fail "token $token is refused: the lock has passed on"; }

# A lock of several keys may leave these unset.
if [ "${LEASEHOLD_TOKENS-}" ]; then
    : "${LEASEHOLD_TOKEN:?set it to the right one of LEASEHOLD_TOKENS}" "${LEASEHOLD_FLOOR:?set it to the right one of LEASEHOLD_FLOORS}"
fi
get
if (($#)) || [[ ${LEASEHOLD_TOKEN-} ]]; then
    token=${LEASEHOLD_TOKEN:?run this under a lock}
    floor=${LEASEHOLD_FLOOR:-$token}
    if (($#)); then floor=$token; fi # a writer shares the object with nobody
    # Raise the fence first, so that no earlier holder can write once the content is used.
    for ((tries = 0; lowest < floor; tries++)); do
        ((tries < 20)) || fail "it changes all the time"
        lowest=$floor
        put "$files/content" || get
    done
    check
elif [[ $status == 404 ]]; then
    fail "there is no such object"
fi
if (($# == 0)); then cat "$files/content"; exit; fi

"$@" < "$files/content" > "$files/new"
put "$files/new" || { get; check; fail "somebody else has changed it meanwhile"; }
