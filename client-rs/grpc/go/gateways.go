package leasehold

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	pb "leasehold/leaseholdv1"
)

const (
	pingAfter     = 10 * time.Second // the shortest interval that grpc-go allows
	answerTimeout = 5 * time.Second  // for a ping, a handshake or a release
	firstPause    = 50 * time.Millisecond
)

// Each gateway has its own channel, so that the client decides where an attempt goes, and TLS
// verifies each gateway under its own name.
type gateway struct {
	pb.LocksClient
	conn    *grpc.ClientConn
	address string
}

// bearer sends an access token with every call.
type bearer string

func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

func (bearer) RequireTransportSecurity() bool { return false }

// longestPause limits the time between attempts to connect or call. gRPC's default backoff grows
// to two minutes, which would outlast a lock.
func (c *Client) longestPause() time.Duration { return least(c.ttl/15, time.Second) }

// dial uses Dial and WithInsecure because their successors are missing from Debian 12's grpc-go.
func (c *Client) dial(config Config) *Error {
	security := grpc.WithInsecure()
	if config.TLS != nil {
		security = grpc.WithTransportCredentials(credentials.NewTLS(config.TLS))
	}
	pauses := backoff.DefaultConfig
	pauses.BaseDelay, pauses.MaxDelay = firstPause, c.longestPause()
	options := []grpc.DialOption{
		security,
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: answerTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: pingAfter, Timeout: answerTimeout, PermitWithoutStream: true,
		}),
		// This policy uses every address of a name, and reconnects without waiting for a call.
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithDisableServiceConfig(),
	}
	if config.AccessToken != "" {
		options = append(options, grpc.WithPerRPCCredentials(bearer(config.AccessToken)))
	}
	options = append(options, config.DialOptions...)
	for _, address := range config.Gateways {
		conn, err := grpc.Dial("dns:///"+address, options...)
		if err != nil {
			return newError(err, "invalid_config", "gateway %s: %v", address, err)
		}
		c.gateways = append(c.gateways, gateway{pb.NewLocksClient(conn), conn, address})
	}
	return nil
}

// probe waits for the first gateway that works. A gateway connects to the cluster as the caller
// before it reads a request, so a complaint about an empty request proves that the path is open.
func (c *Client) probe(ctx context.Context) *Error {
	limited, cancel := context.WithTimeout(ctx, c.retryTimeout)
	defer cancel()
	results := make(chan result[*pb.Key], len(c.gateways))
	for i := range c.gateways {
		go func(i int) {
			key, err := invoke(limited, c.gateways[i], pb.LocksClient.Get, &pb.GetRequest{})
			results <- result[*pb.Key]{i, key, err}
		}(i)
	}
	var failure *Error
	var messages []string
	for range c.gateways {
		r := <-results
		if r.err == nil || r.err.status == codes.InvalidArgument {
			c.preferred.Store(int32(r.gateway))
			return nil
		}
		if failure == nil || !r.err.transient() {
			failure = r.err
		}
		messages = append(messages, r.err.Message)
	}
	failure.Message, failure.OutcomeUnknown = "cannot connect: "+strings.Join(messages, "; "), false
	return c.explain(ctx, failure)
}

// pick returns the first gateway from start on whose connection is not known to be down.
func (c *Client) pick(start int) int {
	for offset := range c.gateways {
		i := (start + offset) % len(c.gateways)
		if s := c.gateways[i].conn.GetState(); s == connectivity.Ready || s == connectivity.Idle {
			return i
		}
	}
	return start % len(c.gateways)
}

// retry makes one attempt at a time. It stops when an attempt succeeds, again rejects a failure,
// ctx ends, or no gateway has been reached for the retry timeout.
func (c *Client) retry(ctx context.Context, again func(*Error) bool, attempt func(gateway) *Error) *Error {
	next, pause, reached, unknown := int(c.preferred.Load()), firstPause, time.Now(), false
	for {
		i, began := c.pick(next), time.Now()
		err := attempt(c.gateways[i])
		if err == nil {
			return nil
		}
		unknown = unknown || err.OutcomeUnknown
		err.OutcomeUnknown = unknown
		if !again(err) || ctx.Err() == context.Canceled {
			return err
		}
		if err.sent {
			reached = time.Now()
			if reached.Sub(began) > pingAfter {
				pause = firstPause
			}
		}
		next = (i + 1) % len(c.gateways)
		c.preferred.CompareAndSwap(int32(i), int32(next))
		if pause == firstPause && err.sent && !err.answered {
			next = i // only this gateway can repeat a grant whose reply was lost
		}
		if time.Since(reached) > c.retryTimeout {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
			pause = least(2*pause, c.longestPause())
		}
	}
}

type result[T any] struct {
	gateway int
	value   T
	err     *Error
}

// hedge makes a repeatable call at one gateway after another, until an attempt succeeds, again
// rejects a failure, or ctx ends. Earlier attempts keep running, because a frozen gateway cannot
// be told from a slow network.
func hedge[T any](ctx context.Context, c *Client, again func(*Error) bool,
	attempt func(context.Context, gateway) (T, *Error)) (T, *Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ticker := time.NewTicker(c.longestPause())
	defer ticker.Stop()
	results, first, started := make(chan result[T]), c.pick(int(c.preferred.Load())), 0
	start := func() {
		go func(i int) {
			value, err := attempt(ctx, c.gateways[i])
			select {
			case results <- result[T]{i, value, err}:
			case <-ctx.Done():
			}
		}((first + started) % len(c.gateways))
		started++
	}
	last := result[T]{err: newError(ErrUnavailable, "deadline", "no gateway answered")}
	start()
	for {
		select {
		case <-ctx.Done():
			last.err.OutcomeUnknown = true
			return last.value, last.err
		case <-ticker.C:
			start()
		case last = <-results:
			if last.err == nil {
				c.preferred.Store(int32(last.gateway))
			}
			if last.err == nil || !again(last.err) {
				return last.value, last.err
			}
			if started < len(c.gateways) {
				start()
			}
		}
	}
}
