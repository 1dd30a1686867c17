package leasehold

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/connectivity"
)

// maxRetired bounds the replaced channels to one address that are still open.
const maxRetired = 64

// gateways keeps one channel to each address of each name.
//
// Nothing that may still work is given up. A failed look-up changes nothing, an address that has
// left its name stays until its connection fails, and a replaced channel stays until its calls end.
type gateways struct {
	names []*name
	dial  func(route) (*gateway, error)
	pace  *pace
	open  context.Context
	stop  context.CancelFunc

	mu        sync.Mutex
	current   []*gateway // never empty
	retired   []*gateway
	preferred route    // to try first
	proven    *gateway // the last one to have worked
	provenAt  time.Time
	answers   map[*name]answer
}

// An answer holds the addresses of a name.
type answer struct {
	addresses []string
	asked     time.Time
}

// openGateways begins with a channel to each name itself, which serves until a look-up succeeds.
func openGateways(config Config, pace *pace, token *accessToken) (*gateways, error) {
	s := &gateways{dial: dialer(config, pace, token), pace: pace, answers: make(map[*name]answer)}
	s.open, s.stop = context.WithCancel(context.Background())
	for _, text := range config.Gateways {
		if err := s.addName(text); err != nil {
			s.close()
			return nil, newError(err, "invalid_config", "gateway %q must be HOST:PORT: %v", text, err)
		}
	}
	go s.maintain()
	return s, nil
}

func (s *gateways) addName(text string) error {
	n, err := parseName(text)
	if err != nil {
		return err
	}
	g, err := s.dial(route{n, n.hostPort()})
	if err != nil {
		return err
	}
	s.names, s.current = append(s.names, n), append(s.current, g)
	return nil
}

func (s *gateways) close() {
	s.mu.Lock()
	s.stop()
	all := slices.Concat(s.current, s.retired)
	s.mu.Unlock()
	for _, g := range all {
		g.conn.Close()
	}
}

// all returns the current channels.
func (s *gateways) all() []*gateway {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.current)
}

// first returns the gateway at which a call begins.
func (s *gateways) first() *gateway {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current[max(s.index(s.preferred), 0)]
}

// next notes that a call has failed at g, and returns the gateway for its next attempt.
func (s *gateways) next(g *gateway, stay bool) *gateway {
	g.name.suspect.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	i := s.index(g.route)
	next := s.current[(i+1)%len(s.current)]
	if s.preferred == g.route {
		s.preferred = next.route
	}
	if stay && i >= 0 {
		return s.current[i]
	}
	return next
}

// prefer makes further calls begin at g, even if it was replaced while it was slow.
func (s *gateways) prefer(g *gateway) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.preferred, s.proven, s.provenAt = g.route, g, time.Now()
	if i, j := s.index(g.route), slices.Index(s.retired, g); i >= 0 && j >= 0 {
		s.current[i], s.retired[j] = g, s.current[i]
	}
}

// provenSince returns a gateway that has worked since then, or nil.
func (s *gateways) provenSince(then time.Time) *gateway {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.provenAt.Before(then) {
		return nil
	}
	return s.proven
}

// replace opens another connection to g's address, where a load balancer may pick another gateway.
func (s *gateways) replace(g *gateway) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.current, g)
	if i < 0 || !s.isListed(g.route) || time.Since(g.opened) < s.pace.patience(g) {
		return
	}
	if s.countRetired(g.route) >= maxRetired {
		return
	}
	if fresh := s.connect(g.route); fresh != nil {
		s.current[i], s.retired = fresh, append(s.retired, g)
	}
}

// maintain looks each name up three times per TTL, and after each pause while it has trouble.
func (s *gateways) maintain() {
	asked := make(map[*name]time.Time)
	for running := true; running; running = sleep(s.open, s.pace.longestPause()) {
		for _, n := range s.names {
			now := time.Now()
			isDue := now.Sub(asked[n]) >= s.pace.shortestTTL()/3
			if n.needsLookUps() && (n.suspect.Swap(false) || isDue || s.isAnyDown(n)) {
				asked[n] = now
				go n.lookUp(s.open, 8*s.pace.longestPause(), func(addresses []string) {
					s.update(n, answer{addresses, now})
				})
			}
		}
		s.closeUnused()
	}
}

func (s *gateways) isAnyDown(n *name) bool {
	return slices.ContainsFunc(s.all(), func(g *gateway) bool { return g.name == n && !g.isConnected() })
}

// update connects to a name's new addresses, and retires the former ones that do not work.
func (s *gateways) update(n *name, a answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.asked.Before(s.answers[n].asked) {
		return
	}
	for _, address := range a.addresses {
		if r := (route{n, address}); s.index(r) < 0 {
			g := s.connect(r)
			if g == nil {
				return
			}
			s.current = append(s.current, g)
		}
	}
	s.answers[n] = a
	if !s.isListed(s.preferred) { // its address may soon belong to something else
		works := func(g *gateway) bool { return s.isListed(g.route) && g.isConnected() }
		if i := slices.IndexFunc(s.current, works); i >= 0 {
			s.preferred = s.current[i].route
		}
	}
	s.current = slices.DeleteFunc(s.current, func(g *gateway) bool {
		state := g.conn.GetState()
		if s.isListed(g.route) || state == connectivity.Ready || state == connectivity.Connecting {
			return false
		}
		s.retired = append(s.retired, g)
		return true
	})
}

func (s *gateways) closeUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = slices.DeleteFunc(s.retired, func(g *gateway) bool {
		if g.calls.Load() > 0 {
			return false
		}
		go g.conn.Close() // can block for seconds
		return true
	})
}

// The remaining methods need the mutex.

// connect returns nil after close. Wrong options have already failed in addName.
func (s *gateways) connect(r route) *gateway {
	if s.open.Err() != nil {
		return nil
	}
	g, err := s.dial(r)
	if err != nil {
		return nil
	}
	g.conn.Connect()
	return g
}

func (s *gateways) index(r route) int {
	return slices.IndexFunc(s.current, func(g *gateway) bool { return g.route == r })
}

func (s *gateways) isListed(r route) bool {
	a, isKnown := s.answers[r.name]
	return !isKnown || slices.Contains(a.addresses, r.address)
}

func (s *gateways) countRetired(r route) (count int) {
	for _, g := range s.retired {
		if g.route == r {
			count++
		}
	}
	return count
}
