//go:build !linux && !darwin

package leasehold

import "time"

var origin = time.Now()

// uptime uses Go's monotonic clock. On Windows that is the interrupt time, which includes sleep.
// On other systems it may stop while the machine is suspended.
func uptime() time.Duration { return time.Since(origin) }
