package leasehold

import "golang.org/x/sys/unix"

const clockID, clockName = unix.CLOCK_MONOTONIC_RAW, "CLOCK_MONOTONIC_RAW"
