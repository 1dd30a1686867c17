//go:build !linux && !darwin && !windows

package leasehold

import "time"

var origin = time.Now()

// uptime falls back on Go's monotonic clock, which may stop while the machine is suspended.
func uptime() time.Duration { return time.Since(origin) }
