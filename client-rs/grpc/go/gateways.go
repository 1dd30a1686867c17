package leasehold

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	pb "leasehold/leaseholdv1"
)

const (
	pingAfter     = 10 * time.Second // the shortest interval that grpc-go allows
	answerTimeout = 5 * time.Second  // for a ping, a handshake or a release
	checkAfter    = 5 * time.Second  // between checks of the gateway of a wait or a stream
	checkTimeout  = 3 * time.Second
)

// Each gateway has its own channel, so that the client decides where an attempt goes, and TLS
// verifies each gateway under its own name.
type gateway struct {
	pb.LocksClient
	conn    *grpc.ClientConn
	address string
	index   int32
}

// bearer sends an access token with every call.
type bearer string

func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

func (bearer) RequireTransportSecurity() bool { return false }

// dial uses the deprecated Dial, which grpc-go supports throughout 1.x.
func (c *Client) dial(accessToken string) error {
	security := insecure.NewCredentials()
	if c.config.TLS != nil {
		security = credentials.NewTLS(c.config.TLS)
	}
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: answerTimeout}
	reconnect.Backoff.BaseDelay, reconnect.Backoff.MaxDelay = firstPause, c.longestPause()
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(withShortRetransmission(security)),
		grpc.WithConnectParams(reconnect),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: pingAfter, Timeout: answerTimeout, PermitWithoutStream: true,
		}),
		// This policy uses every address of a name, and reconnects without waiting for a call.
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithDisableServiceConfig(),
	}
	if accessToken != "" {
		options = append(options, grpc.WithPerRPCCredentials(bearer(accessToken)))
	}
	for i, address := range c.config.Gateways {
		conn, err := grpc.Dial("dns:///"+address, append(options, c.config.DialOptions...)...)
		if err != nil {
			return newError(err, "invalid_config", "gateway %s: %v", address, err)
		}
		c.gateways = append(c.gateways, gateway{pb.NewLocksClient(conn), conn, address, int32(i)})
	}
	return nil
}

// probe waits for the first gateway that works. A gateway connects to the cluster as the caller
// before it reads a request, so a complaint about an empty key proves that the path is open.
func (c *Client) probe(ctx context.Context) error {
	errs, done := make([]error, len(c.gateways)), make(chan int32, len(c.gateways))
	for _, g := range c.gateways {
		go func(g gateway) {
			errs[g.index] = g.check(ctx, "", c.config.RetryTimeout)
			done <- g.index
		}(g)
	}
	var e, failure *Error
	var reasons []string
	for range c.gateways {
		if i := <-done; !errors.As(errs[i], &e) || e.Code == "key_empty" {
			c.preferred.Store(i)
			return nil
		}
		if failure == nil || e.kind != ErrUnavailable {
			failure = e
		}
		reasons = append(reasons, e.Message)
	}
	if c.config.TLS == nil && !failure.answered && !strings.Contains(failure.Message, "dial") {
		reasons = append(reasons, "if the gateway uses TLS, set Config.TLS")
	}
	failure.Message, failure.OutcomeUnknown = "cannot connect: "+strings.Join(reasons, "; "), false
	return failure.blame(ctx)
}

// supervise returns a context that is also cancelled if g is cut off from the cluster, which the
// gateway would simply wait out. A move costs a waiter its place in the queue, so g must fail to
// read the key both before and after another gateway has read it.
func (c *Client) supervise(ctx context.Context, g gateway, key string) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	down := func(g gateway) bool { return errors.Is(g.check(ctx, key, checkTimeout), ErrUnavailable) }
	go func() {
		for len(c.gateways) > 1 && sleep(ctx, checkAfter) {
			for other := c.after(g); other != g && down(g); other = c.after(other) {
				if other.check(ctx, key, checkTimeout) == nil && down(g) {
					cancel()
				}
			}
		}
	}()
	return ctx, cancel
}

func (c *Client) after(g gateway) gateway { return c.gateways[int(g.index+1)%len(c.gateways)] }

// check reads a key, only to see whether that works.
func (g gateway) check(ctx context.Context, key string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := invoke(ctx, g, g.Get, &pb.GetRequest{Key: key})
	return err
}

// invoke makes one call of a gateway's unary method.
func invoke[Q, R any](ctx context.Context, g gateway,
	method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) (R, error) {
	var trailer metadata.MD
	var remote peer.Peer
	reply, err := method(withoutMetadata(ctx), request, grpc.Trailer(&trailer), grpc.Peer(&remote))
	if err != nil {
		return reply, g.translate(err, trailer, remote.Addr != nil)
	}
	return reply, nil
}

// withoutMetadata keeps credentials that are meant for other services from reaching a gateway.
func withoutMetadata(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, nil)
}
