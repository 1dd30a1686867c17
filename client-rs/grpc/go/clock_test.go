package leasehold

import (
	"testing"
	"time"
)

func TestClockNoticesASuspendAtOnce(t *testing.T) {
	var suspended time.Duration
	c := clock{uptime: func() time.Duration { return suspended }}
	Eventually(t, func() bool { return c.now() > 0 }) // so the last reading is in use
	suspended = time.Hour
	c.last.Load().wall = c.last.Load().wall.Add(-suspended)
	Equal(t, c.now(), suspended)
}

func TestClockAgreesWithTheUptime(t *testing.T) {
	for began := time.Now(); time.Since(began) < 3*readingLasts; time.Sleep(time.Millisecond) {
		before, now, after := uptime(), systemClock.now(), uptime()
		Equal(t, before-time.Millisecond < now && now < after+time.Millisecond, true)
	}
}
