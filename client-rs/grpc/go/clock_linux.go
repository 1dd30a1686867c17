package leasehold

import "golang.org/x/sys/unix"

const clockID, clockName = unix.CLOCK_BOOTTIME, "CLOCK_BOOTTIME"
