// Package leasehold provides distributed locks, semaphores and elections. It reaches a Leasehold
// cluster through one or more leasehold-grpc gateways.
//
//	lock, err := client.Lock(ctx, "jobs/nightly")
//	if err != nil {
//		return err
//	}
//	defer lock.Release()
//	return work(lock.Context(), lock.Token())
//
// The client renews the lock, and cancels the lock's context if it cannot. A paused process can
// still act too late, so send the fencing token with every write.
package leasehold

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
)

// Config holds the settings of a [Client]. The zero value connects to a gateway on this machine.
type Config struct {
	// Gateways lists gateways of one cluster, each as HOST:PORT. The default is 127.0.0.1:7450.
	Gateways []string
	// TLS encrypts the connections, unless it is nil. If its ServerName is empty, each gateway's
	// certificate must match that gateway's host.
	TLS *tls.Config
	// AccessToken identifies the client. Surrounding white space is ignored. Without TLS, the
	// access token is sent unencrypted.
	AccessToken string
	// Label names this process in listings, in up to 128 bytes. The default is PROGRAM@HOST:PID.
	Label string
	// TTL is how long a lock lasts without a renewal: 1 s to 10 min. The default is 15 s.
	TTL time.Duration
	// RetryTimeout is how long waits and watches go on while no gateway is reachable. It also
	// limits the duration of every other call. The default is 30 s.
	RetryTimeout time.Duration
	// DialOptions are applied after the client's own options, for example to add tracing.
	DialOptions []grpc.DialOption
}

// complete fills in the defaults and validates the result.
func (c *Config) complete() error {
	if len(c.Gateways) == 0 {
		c.Gateways = []string{"127.0.0.1:7450"}
	}
	if c.Label == "" {
		host, _ := os.Hostname()
		label := fmt.Sprintf("%.48s@%.64s:%d", filepath.Base(os.Args[0]), host, os.Getpid())
		c.Label = strings.ToValidUTF8(label[:least(len(label), 128)], "")
	}
	if c.TTL == 0 {
		c.TTL = 15 * time.Second
	}
	if c.RetryTimeout == 0 {
		c.RetryTimeout = 30 * time.Second
	}
	c.AccessToken = strings.TrimSpace(c.AccessToken)
	switch {
	case c.TTL < time.Second || c.TTL > 10*time.Minute:
		return newError(nil, "ttl_out_of_range", "the TTL must be 1s to 10m, not %v", c.TTL)
	case c.RetryTimeout < 0:
		return newError(nil, "invalid_config", "RetryTimeout is negative")
	case strings.IndexFunc(c.AccessToken, func(r rune) bool { return r < ' ' || r > '~' }) >= 0:
		return newError(nil, "invalid_config", "the access token must be one line of ASCII")
	}
	for _, address := range c.Gateways {
		if _, _, err := net.SplitHostPort(address); err != nil || strings.Contains(address, "/") {
			return newError(nil, "invalid_config", "the gateway %q is not HOST:PORT", address)
		}
	}
	return nil
}

// A Client acquires and renews locks. It is safe for concurrent use, and its goroutines exclude
// each other just as separate processes do.
type Client struct {
	label        string
	ttl          time.Duration
	retryTimeout time.Duration
	now          func() time.Duration // a clock that runs during suspend
	gateways     []gateway
	preferred    atomic.Int32 // index of the gateway to try first

	closing    chan struct{}   // closed, under mu, when Close begins
	connected  context.Context // cancelled when Close ends
	disconnect context.CancelFunc
	tasks      sync.WaitGroup // work that must end before the connections close
	closeOnce  sync.Once

	mu    sync.Mutex
	locks map[*Lock]struct{}
}

// Connect returns a client as soon as one gateway has reached the cluster with the client's
// identity. It tries each gateway once, and reports every failure if none succeeds. The context
// limits only this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	return connect(ctx, config, uptime)
}

func connect(ctx context.Context, config Config, now func() time.Duration) (*Client, error) {
	if err := config.complete(); err != nil {
		return nil, err
	}
	c := &Client{
		label:        config.Label,
		ttl:          config.TTL,
		retryTimeout: config.RetryTimeout,
		now:          now,
		closing:      make(chan struct{}),
		locks:        make(map[*Lock]struct{}),
	}
	c.connected, c.disconnect = context.WithCancel(context.Background())
	err := c.dial(config)
	if err == nil {
		err = c.probe(ctx)
	}
	if err != nil {
		c.Close()
		if config.TLS == nil && err.transient() && !err.answered && !strings.Contains(err.Message, "dial") {
			err.Message += "; if the gateway uses TLS, set Config.TLS"
		}
		return nil, err
	}
	c.spawn(c.maintain)
	return c, nil
}

// Close ends the calls in progress with [ErrClosed], cancels the context of every held lock, and
// releases those locks. Stop the work that they protect first. A lock that cannot be released
// within 5 s is left to expire. Close may be called repeatedly, and always returns nil.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		c.mu.Lock()
		close(c.closing)
		for lock := range c.locks {
			lock := lock
			lock.end(closedError())
			c.spawn(func() { lock.Release() })
		}
		c.mu.Unlock()
		c.tasks.Wait()
		c.disconnect()
		for _, g := range c.gateways {
			g.conn.Close()
		}
	})
	return nil
}

func (c *Client) isClosing() bool {
	select {
	case <-c.closing:
		return true
	default:
		return false
	}
}

// ifOpen calls f with mu held, unless Close has begun. It reports whether it called f.
func (c *Client) ifOpen(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosing() {
		return false
	}
	f()
	return true
}

// spawn starts a goroutine that Close waits for. Close must be unable to finish in the meantime.
func (c *Client) spawn(task func()) {
	c.tasks.Add(1)
	go func() {
		defer c.tasks.Done()
		task()
	}()
}

// untilClose returns a context that is also cancelled when Close begins.
func (c *Client) untilClose(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	if c.isClosing() {
		cancel()
	}
	go func() {
		select {
		case <-c.closing:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// limit is like untilClose, and also applies the retry timeout.
func (c *Client) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, c.retryTimeout)
	ctx, _ = c.untilClose(ctx) // cancelled with its parent
	return ctx, cancel
}

// maintain starts the renewals that are due, and ends the locks that were not renewed in time.
// It polls the clock, because a timer would fire late by the length of a suspend.
func (c *Client) maintain() {
	ticker := time.NewTicker(least(c.ttl/50, 100*time.Millisecond))
	defer ticker.Stop()
	for {
		select {
		case <-c.closing:
			return
		case <-ticker.C:
		}
		c.ifOpen(func() {
			now := c.now()
			for lock := range c.locks {
				if lost := lock.tick(now); lost {
					delete(c.locks, lock)
				}
			}
		})
	}
}

// least stands in for min, which needs Go 1.21.
func least[T int | time.Duration](a, b T) T {
	if a < b {
		return a
	}
	return b
}
