package leasehold

import (
	"sync"
	"sync/atomic"
	"time"
)

// A leader may serve each request on a new goroutine. So those that have ended are forgotten whenever
// the number of checkers has doubled beyond this.
const pruneAtMin = 64

// checkers are the goroutines whose last check of a lock has succeeded, and that may thus be in the
// middle of a step. A failure frees the lock under none of them.
type checkers struct {
	all     sync.Map // its keys are goroutines
	added   atomic.Int64
	pruneAt atomic.Int64
}

// check notes the caller before it asks isValid, so that a failure on another goroutine either knows
// of this one or makes its check fail.
func (c *checkers) check(isValid func() bool) {
	caller := currentGoroutine()
	if _, isKnown := c.all.Load(caller); !isKnown {
		c.all.Store(caller, nil)
		if c.added.Add(1) == max(pruneAtMin, c.pruneAt.Load()) {
			c.pruneAt.Store(c.forgetEnded())
			c.added.Store(0)
		}
	}
	if !isValid() {
		c.all.Delete(caller)
	}
}

func (c *checkers) removeCaller() { c.all.Delete(currentGoroutine()) }

// forgetEnded returns how many are left.
func (c *checkers) forgetEnded() (left int64) {
	for checker := range c.all.Range {
		if checker.(goroutine).hasEnded() {
			c.all.Delete(checker)
		} else {
			left++
		}
	}
	return left
}

// haveLetGo reports whether all have ended, or made a check that failed. The lock must have ended.
func (c *checkers) haveLetGo() bool { return c.forgetEnded() == 0 }

// letGoSoon is like haveLetGo, but allows for a goroutine that has reported its result and is about to end.
func (c *checkers) letGoSoon() bool {
	for pause := 250 * time.Microsecond; !c.haveLetGo(); pause *= 4 {
		if pause > 16*time.Millisecond {
			return false
		}
		time.Sleep(pause)
	}
	return true
}
