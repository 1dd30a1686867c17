package leasehold

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/petermattis/goid"
)

// A leader may serve each request on a new goroutine. So whenever the number of checkers has doubled
// beyond pruneAtMin, those that are older than a long step are forgotten. A further check adds them again.
const (
	pruneAtMin = 4096
	longStep   = 10 * time.Second
)

// checkers are the goroutines whose last check of a lock has succeeded, and that may thus be in the
// middle of a step. A failure frees the lock under none of them.
type checkers struct {
	since   sync.Map // from a goroutine's id to the time.Time of its first check
	added   atomic.Int64
	pruneAt atomic.Int64
}

// check notes the caller before it asks isValid, so that a failure on another goroutine either knows
// of this one or makes its check fail.
func (c *checkers) check(isValid func() bool) {
	id := goid.Get()
	if _, isKnown := c.since.Load(id); !isKnown {
		c.since.Store(id, time.Now())
		if c.added.Add(1) == max(pruneAtMin, c.pruneAt.Load()) {
			c.prune()
		}
	}
	if !isValid() {
		c.since.Delete(id)
	}
}

func (c *checkers) prune() {
	var kept int64
	for id, since := range c.since.Range {
		if time.Since(since.(time.Time)) > longStep {
			c.since.Delete(id)
		} else {
			kept++
		}
	}
	c.pruneAt.Store(kept)
	c.added.Store(0)
}

func (c *checkers) hasCaller() bool {
	_, isKnown := c.since.Load(goid.Get())
	return isKnown
}

func (c *checkers) removeCaller() { c.since.Delete(goid.Get()) }

func (c *checkers) isEmpty() bool {
	for range c.since.Range {
		return false
	}
	return true
}

// haveLetGo reports whether all have ended, or made a check that failed. The lock must have ended.
func (c *checkers) haveLetGo() bool {
	if c.isEmpty() {
		return true
	}
	if living, isKnown := livingGoroutines(); isKnown {
		for id := range c.since.Range {
			if !living[id.(int64)] {
				c.since.Delete(id)
			}
		}
	}
	return c.isEmpty()
}

// letGoSoon is like haveLetGo, but allows for a goroutine that has reported its result and is about to end.
func (c *checkers) letGoSoon() bool {
	for pause := time.Millisecond; !c.haveLetGo(); pause *= 4 {
		if pause > 16*time.Millisecond {
			return false
		}
		time.Sleep(pause)
	}
	return true
}
