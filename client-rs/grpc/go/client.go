// Package leasehold provides distributed locks, semaphores and elections. It reaches a Leasehold
// cluster through one or more leasehold-grpc gateways.
//
//	err := client.Run(ctx, "jobs/nightly", func(ctx context.Context, lock *leasehold.Lock) error {
//		return work(ctx, lock.Token())
//	})
//
// The client renews the lock, and cancels the work's context if it cannot. A paused process can
// still act too late, so send the fencing token with every write.
//
// # Failures
//
// These times hold for the default TTL of 15 s. They shrink with a shorter one, but a wait needs at
// least 3 s to leave a frozen gateway. Each wait or watch checks its gateway by reading a key every 5 s.
//
//   - If a gateway stops, calls move to another one. A waiter joins the queue again at the back.
//   - If a gateway or a connection freezes, renewals, releases and reads also go to the next address
//     within a second, or over a new connection to the same one. Waits, TryLock and watches move after
//     about 11 s.
//   - If a gateway cannot reach a quorum, renewals try the others. Waits and watches move after about
//     11 s if another gateway works, and otherwise stay.
//   - If an address passes to another service, its replies count as failures, and calls move on.
//   - If a quota or a limit is reached, waits and running watches try again until there is room.
//   - If the cluster is restored or recreated, locks are lost. Waits continue, and watches get a Reset.
package leasehold

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"

	pb "leasehold/leaseholdv1"
)

// Config holds the settings of a [Client]. The zero value connects to a gateway on this machine.
//
// The client ignores the LEASEHOLD_ variables. It follows HTTPS_PROXY and NO_PROXY, which it compares
// with each gateway's name as written.
type Config struct {
	// Gateways lists gateways of one cluster, each as HOST:PORT. The default is 127.0.0.1:7450.
	// The client uses every address of a host, and follows its changes. With the default TTL, it
	// looks each name up every 5 s, and every second while one of its addresses fails. If look-ups
	// fail, hang or give wrong addresses, it goes on with the addresses that work.
	Gateways []string
	// TLS encrypts the connections, unless it is nil. If its ServerName is empty, each gateway's
	// certificate must match that gateway's host. TLS also keeps the client out of another cluster
	// that has inherited a gateway's address.
	TLS *tls.Config
	// AccessToken identifies the client. Surrounding white space is ignored. Without TLS, the
	// access token is sent unencrypted.
	AccessToken string
	// AccessTokenFile names a file with the access token, in place of AccessToken. The client
	// follows changes of the file, so it keeps its locks when the token is rotated. A call that
	// still waits when the old token is withdrawn goes to the back of its queue.
	AccessTokenFile string
	// Label names this process in listings, in up to 128 bytes. The default is PROGRAM@HOST:PID.
	Label string
	// TTL is how long a lock lasts without a renewal: 1 s to 10 min, or from 250 ms on a cluster
	// with fast failover. The default is 15 s.
	TTL time.Duration
	// RetryTimeout is how long a call is retried before it fails with [ErrUnavailable]. For waits
	// and watches, it counts only while no gateway is reachable. By default they have no such limit,
	// and other calls get 30 s.
	RetryTimeout time.Duration
	// DialOptions are applied after the client's own options, for example to add tracing.
	DialOptions []grpc.DialOption
}

// complete fills in the defaults, and checks the settings that a connection depends on.
func (c *Config) complete() error {
	if len(c.Gateways) == 0 {
		c.Gateways = []string{"127.0.0.1:7450"}
	}
	if c.Label == "" {
		host, _ := os.Hostname()
		label := fmt.Sprintf("%.48s@%.64s:%d", filepath.Base(os.Args[0]), host, os.Getpid())
		c.Label = strings.ToValidUTF8(label[:min(len(label), 128)], "")
	}
	c.TTL = cmp.Or(c.TTL, 15*time.Second)
	c.RetryTimeout = cmp.Or(c.RetryTimeout, 30*time.Second)
	// No cluster accepts a TTL outside this range. Within it, the cluster decides.
	if c.TTL < 250*time.Millisecond || c.TTL > 10*time.Minute {
		return newError(nil, "ttl_out_of_range", "the TTL must be 250ms to 10m, not %v", c.TTL)
	}
	if len(c.Label) > 128 || !utf8.ValidString(c.Label) {
		return newError(nil, "label_too_long", "the label must be at most 128 bytes of UTF-8")
	}
	if c.AccessToken = strings.TrimSpace(c.AccessToken); strings.Contains(c.AccessToken, "\n") {
		return newError(nil, "invalid_config", "the access token must be one line")
	}
	if c.AccessToken != "" && c.AccessTokenFile != "" {
		return newError(nil, "invalid_config", "set only one of AccessToken and AccessTokenFile")
	}
	return nil
}

// A Client acquires and renews locks. It is safe for concurrent use, and its goroutines exclude
// each other just as separate processes do.
type Client struct {
	config   Config
	now      func() time.Duration // a clock that runs during suspend
	pace     *pace
	gateways *gateways
	scouts   chan struct{} // has an element for each, see maxScouts
	locks    sync.Map      // its keys are the held locks

	limitsWaits bool // whether the caller has set RetryTimeout

	open       context.Context // cancelled when Close begins
	beginClose context.CancelFunc
	tasks      sync.WaitGroup // the goroutines that may have something to give back
	admission  sync.Mutex     // keeps the first task from beginning during Close
	late       lateReleases
}

// Connect returns a client as soon as one gateway has reached the cluster with the client's
// identity. It tries each gateway once, and reports every failure if none succeeds. The context
// limits only this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	return connect(ctx, config, systemClock.now)
}

func connect(ctx context.Context, config Config, now func() time.Duration) (*Client, error) {
	limitsWaits := config.RetryTimeout != 0
	if err := config.complete(); err != nil {
		return nil, err
	}
	token, err := newAccessToken(config)
	if err != nil {
		return nil, err
	}
	pace := newPace(config.TTL)
	gateways, err := openGateways(config, pace, token)
	if err != nil {
		return nil, err
	}
	c := &Client{config: config, now: now, pace: pace, gateways: gateways, limitsWaits: limitsWaits}
	c.scouts, c.late.token = make(chan struct{}, maxScouts), token
	c.config.AccessToken = "" // somebody may print the client
	c.open, c.beginClose = context.WithCancel(context.Background())
	if err := c.probe(ctx); err != nil {
		c.Close()
		return nil, err
	}
	go c.poll()
	if token.file != "" {
		go c.followTokenFile(token)
	}
	return c, nil
}

// poll tells the locks the time. A timer would fire late by the length of a suspend, and a ticker
// for each lock would be expensive with thousands of locks.
func (c *Client) poll() {
	for sleep(c.open, c.pace.pollInterval()) {
		now := c.now()
		c.locks.Range(func(lock, _ any) bool {
			lock.(*Lock).tick(now)
			return true
		})
	}
}

// Close cancels the context of every held lock, and ends the calls in progress with [ErrClosed].
//
// Work may still be in the middle of a step, so a lock passes on only when it is released, which
// then counts as [Lock.Abandon], or when it expires. Close waits up to 5 s for the work of
// [Client.Run] to return, and for each release. It may be called repeatedly, and always returns nil.
func (c *Client) Close() error {
	c.admission.Lock()
	c.beginClose()
	c.admission.Unlock()
	c.tasks.Wait()
	c.gateways.close()
	return nil
}

// whileOpen ends a call as soon as Close begins, although the connections stay until it returns.
func (c *Client) whileOpen(parent context.Context, call func(context.Context) error) error {
	if c.open.Err() != nil {
		return errClosed()
	}
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	defer context.AfterFunc(c.open, cancel)()
	err := call(ctx)
	if _, isOurs := err.(*Error); isOurs && ctx.Err() != nil && parent.Err() == nil {
		return errClosed()
	}
	return err
}

// beginTask makes Close wait for tasks.Done. It returns false if Close has begun.
func (c *Client) beginTask() bool {
	c.admission.Lock()
	defer c.admission.Unlock()
	if c.open.Err() != nil {
		return false
	}
	c.tasks.Add(1)
	return true
}

// spawn runs f as a task. The caller must be one.
func (c *Client) spawn(f func()) {
	c.tasks.Go(func() {
		f()
	})
}

// String returns the client's label and gateways.
func (c *Client) String() string {
	return fmt.Sprintf("client %q of %q", c.config.Label, c.config.Gateways)
}

// GoString is like String, so that %#v reads no field that another goroutine changes.
func (c *Client) GoString() string { return c.String() }

// Get reads a key, including every change that was acknowledged before the call.
func (c *Client) Get(ctx context.Context, key string) (*Key, error) {
	var read *Key
	err := c.whileOpen(ctx, func(ctx context.Context) (err error) {
		read, err = hedge(ctx, c, func(ctx context.Context, g *gateway) (*Key, error) {
			return invoke(ctx, g, g.Get, &pb.GetRequest{Key: key})
		})
		return err
	})
	return read, err
}
