package leasehold

import (
	"sync"
	"time"
)

const firstPause = 50 * time.Millisecond

// A pace derives a client's timers from the shortest TTL and progress timeout that it has seen.
type pace struct {
	mu        sync.Mutex
	ttl, tick time.Duration
}

func newPace(ttl time.Duration) *pace {
	p := &pace{ttl: ttl, tick: 100 * time.Millisecond}
	p.fit(ttl, 0)
	return p
}

// fit shortens the timers for a lock. A progress timeout of 0 means none.
func (p *pace) fit(ttl, progressTimeout time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ttl, p.tick = min(p.ttl, ttl), min(p.tick, ttl/50)
	if progressTimeout > 0 {
		p.tick = min(p.tick, progressTimeout/4)
	}
}

func (p *pace) shortestTTL() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ttl
}

// pollInterval is the time between two looks at the locks.
func (p *pace) pollInterval() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tick
}

// longestPause limits the time between attempts to connect or call. At least eight of them fit
// between the start of a renewal and the end of its lock.
func (p *pace) longestPause() time.Duration { return min(p.shortestTTL()/15, time.Second) }

// patience is how long g may be silent before another gateway or connection is tried beside it. It is
// shorter during a handshake, because a load balancer may pick a frozen gateway many times in a row.
func (p *pace) patience(g *gateway) time.Duration {
	if g.isConnected() {
		return p.longestPause()
	}
	return p.longestPause() / 4
}
