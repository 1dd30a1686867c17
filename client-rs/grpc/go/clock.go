package leasehold

import (
	"sync/atomic"
	"time"
)

const (
	readingLasts   = 100 * time.Millisecond
	clockTolerance = 100 * time.Microsecond
)

// A clock tells the uptime, which takes a system call, but mostly gets by with Go's cheaper clocks.
// A suspend moves the wall clock and not the monotonic one, so while both agree on the time since
// the last reading, there was none.
type clock struct {
	uptime func() time.Duration
	last   atomic.Pointer[reading]
}

type reading struct {
	uptime    time.Duration
	monotonic time.Time
	wall      time.Time // without a monotonic part
}

var systemClock = clock{uptime: uptime}

func (c *clock) now() time.Duration {
	before := time.Now()
	if last := c.last.Load(); last != nil {
		passed := before.Sub(last.monotonic)
		if passed < readingLasts && (before.Sub(last.wall)-passed).Abs() < clockTolerance {
			return last.uptime + passed
		}
	}
	uptime := c.uptime()
	if time.Since(before) < clockTolerance { // or else the readings do not belong together
		c.last.Store(&reading{uptime, before, before.Round(0)})
	}
	return uptime
}
