//go:build linux || darwin

package leasehold

import (
	"time"

	"golang.org/x/sys/unix"
)

// uptime includes the time that the machine was suspended, unlike Go's monotonic clock.
func uptime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(clockID, &now); err != nil {
		panic("leasehold: cannot read " + clockName + ": " + err.Error())
	}
	return time.Duration(now.Nano())
}
