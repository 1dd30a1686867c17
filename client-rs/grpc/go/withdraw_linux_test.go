package leasehold_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	. "leasehold"
)

// With this TTL, no key becomes free by itself during a test.
const longTTL = 10 * time.Minute

func awaitHolders(t *testing.T, c *Client, key string, count uint32) {
	t.Helper()
	Eventually(t, func() bool { return Must(c.Get(ctx, key)).HolderCount == count })
}

// One event ends the holders and the waiters. The waiters are further away, so each of their
// cancellations crosses a grant.
func TestSharedEndLeavesNoKeyTaken(t *testing.T) {
	for name, end := range map[string]func(*Client, context.CancelFunc){
		"cancel": func(_ *Client, cancel context.CancelFunc) { cancel() },
		"close":  func(c *Client, _ context.CancelFunc) { c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			const keys, waiters = 20, 4
			gateways := startNode(t).Config().Gateways
			s := newSite(t, gateways[0])
			p := s.begin()
			near := open(t, Config{Gateways: gateways, TTL: longTTL})
			far := open(t, Config{Gateways: []string{s.address()}, TTL: longTTL})
			shared, cancel := context.WithCancel(ctx)
			defer cancel()
			var locks []*Lock
			for i := range keys {
				lock := Must(near.Lock(ctx, fmt.Sprint(i)))
				for range waiters {
					go far.Lock(shared, lock.Key())
				}
				locks = append(locks, lock)
			}
			for _, lock := range locks {
				awaitWaiters(t, near, lock.Key(), waiters)
			}
			time.Sleep(time.Second) // a younger call would linger anyway
			p.each(func(_ net.Conn, l *link) {
				l.requests.isSlow.Store(true)
				l.replies.isSlow.Store(true)
			})
			for _, lock := range locks {
				go lock.Release()
			}
			end(far, cancel)
			for _, lock := range locks {
				awaitHolders(t, near, lock.Key(), 0)
			}
		})
	}
}

// Each end comes after the key was granted, and the grant's reply was dropped.
func TestLostGrantIsWithdrawn(t *testing.T) {
	node := startNode(t)
	for name, end := range map[string]func(*Client, context.CancelFunc, *pod){
		"cancel":   func(_ *Client, cancel context.CancelFunc, _ *pod) { cancel() },
		"close":    func(c *Client, _ context.CancelFunc, _ *pod) { c.Close() },
		"deadline": func(*Client, context.CancelFunc, *pod) {},
		"cancel while the connection is down": func(_ *Client, cancel context.CancelFunc, p *pod) {
			p.passTo("127.0.0.1:0")
			time.Sleep(time.Second)
			cancel()
		},
	} {
		for kind, wait := range map[string]func(context.Context, *Client, string) error{
			"lock":     func(ctx context.Context, c *Client, key string) error { return ErrorOf(c.Lock(ctx, key)) },
			"campaign": func(ctx context.Context, c *Client, key string) error { return ErrorOf(c.Campaign(ctx, key, nil)) },
		} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				t.Parallel()
				s := newSite(t, node.Config().Gateways[0])
				p := s.begin()
				c := open(t, Config{Gateways: []string{s.address()}, TTL: longTTL})
				p.each(func(_ net.Conn, l *link) { l.replies.isShut.Store(true) })
				limit := time.Hour
				if name == "deadline" {
					limit = 8 * time.Second
				}
				waiting, cancel := context.WithTimeout(ctx, limit)
				defer cancel()
				err := Async(func() error { return wait(waiting, c, t.Name()) })
				awaitHolders(t, node.Client(), t.Name(), 1)
				end(c, cancel, p)
				Equal(t, Receive(t, err).(*Error).OutcomeUnknown, true)
				if name == "cancel while the connection is down" {
					p.passTo(s.gateway)
				}
				awaitHolders(t, node.Client(), t.Name(), 0)
			})
		}
	}
}

func TestWaitThatMovesDoesNotQueueBehindItsLostGrant(t *testing.T) {
	node := startNode(t)
	other, _ := startGateway(t, node)
	s, spare := newSite(t, node.Config().Gateways[0]), newSite(t, other)
	p, later := s.begin(), spare.start()
	c := open(t, Config{Gateways: []string{s.address(), spare.address()}, TTL: longTTL})
	spare.list(later)
	p.each(func(_ net.Conn, l *link) { l.replies.isShut.Store(true) })
	err := Async(func() error { return ErrorOf(c.Lock(ctx, "k")) })
	awaitHolders(t, node.Client(), "k", 1)
	p.passTo("127.0.0.1:0")
	awaitWaiters(t, node.Client(), "k", 1)
	p.passTo(s.gateway)
	Is(t, Receive(t, err), nil)
}
