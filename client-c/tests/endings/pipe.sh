#!/usr/bin/env bash
# See tests/library/languages/handovers.rs. The script finishes its step after a signal. In place of a close, it
# stops reading the pipe's output.
coproc PIPE { exec env --default-signal=INT "$LEASEHOLD" pipe --endpoints "$1" --ttl "$3ms"; }
pipe=$PIPE_PID output=${PIPE[0]}
exec {input}>&"${PIPE[1]}"
trap '' PIPE
read -r -u "$output"
printf '{"id":1,"op":"acquire","key":"%s","lock_delay_ms":%s}\n' "$2" "$4" >&"$input"
read -r -u "$output"
trap '' INT
case $5 in
SignalToProcess) kill -INT "$pipe" ;;
Close)
    exec {output}<&-
    echo '{"id":2,"op":"remaining","key":"none"}' >&"$input"
    ;;
esac
echo working
read -r
case $5 in
Error) exit 3 ;;
Cancellation) ;;
*) printf '{"id":3,"op":"release","key":"%s"}\n' "$2" >&"$input" ;;
esac
