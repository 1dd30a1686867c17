package leasehold

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	pb "leasehold/leaseholdv1"
)

// gRPC's timers only clear dead connections away. A renewal never waits for them, see hedge.
const (
	pingAfter     = 10 * time.Second // the shortest interval that grpc-go allows
	answerTimeout = 5 * time.Second  // for a ping, a handshake or a release
)

// A route is one address of a name.
type route struct {
	name    *name
	address string
}

func (r route) String() string {
	if r.name.proxy != "" {
		return fmt.Sprintf("%s (through the proxy %s)", r.name.text, r.name.proxy)
	}
	if r.address == r.name.hostPort() {
		return r.name.text
	}
	return fmt.Sprintf("%s (%s)", r.name.text, r.address)
}

// A gateway is a channel with a single connection, so that the client decides where an attempt goes.
type gateway struct {
	route
	pb.LocksClient
	conn   *grpc.ClientConn
	token  *accessToken
	opened time.Time
	calls  atomic.Int32 // in progress
	checks sync.Map     // a *sharedCheck for some keys
}

// dialer returns a function that makes a channel, which connects when it is first used.
//
// The flow-control windows stay adaptive, although their pings cost about 5 % of the speed. A fixed small
// window would slow a distant watch, and a large one would queue renewals behind a watch on a narrow link.
func dialer(config Config, pace *pace, token *accessToken) func(route) (*gateway, error) {
	security := insecure.NewCredentials()
	if config.TLS != nil {
		security = credentials.NewTLS(config.TLS)
	}
	return func(r route) (*gateway, error) {
		reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: answerTimeout}
		reconnect.Backoff.BaseDelay, reconnect.Backoff.MaxDelay = firstPause, pace.longestPause()
		options := []grpc.DialOption{
			grpc.WithTransportCredentials(withShortRetransmission(security)),
			grpc.WithConnectParams(reconnect),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{
				Time: pingAfter, Timeout: answerTimeout, PermitWithoutStream: true,
			}),
			// This policy reconnects without waiting for a call.
			grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
			grpc.WithDisableServiceConfig(),
			grpc.WithIdleTimeout(0),
		}
		if token.of(context.Background()) != "" {
			options = append(options, grpc.WithPerRPCCredentials(token))
		}
		if !r.name.proxied {
			options = append(options, grpc.WithNoProxy()) // older versions would decide by the address
		}
		// The target is the name, so TLS verifies that. A resolver among the user's options wins.
		fixed := manual.NewBuilderWithScheme("dns")
		fixed.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: r.address}}})
		options = append(append(options, config.DialOptions...), grpc.WithResolvers(fixed))
		conn, err := grpc.NewClient("dns:///"+r.name.text, options...)
		if err != nil {
			return nil, err
		}
		locks := pb.NewLocksClient(conn)
		return &gateway{route: r, LocksClient: locks, conn: conn, token: token, opened: time.Now()}, nil
	}
}

func (g *gateway) isConnected() bool { return g.conn.GetState() == connectivity.Ready }

// use keeps the channel open until done is called, even if it is replaced.
func (g *gateway) use() (done func()) {
	g.calls.Add(1)
	return func() { g.calls.Add(-1) }
}

// check reads a key, only to see whether that works.
func (g *gateway) check(ctx context.Context, key string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := invoke(ctx, g, g.Get, &pb.GetRequest{Key: key})
	return err
}

// invoke makes one call of a gateway's unary method.
func invoke[Q, R any](ctx context.Context, g *gateway,
	method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) (R, error) {
	defer g.use()()
	var trailer metadata.MD
	var remote peer.Peer
	token := g.token.of(ctx)
	reply, err := method(withoutMetadata(ctx), request, grpc.Trailer(&trailer), grpc.Peer(&remote))
	if err != nil {
		return reply, g.token.retryWithNew(token, g.translate(err, trailer, remote.Addr != nil))
	}
	return reply, nil
}

// withoutMetadata keeps credentials that are meant for other services from reaching a gateway.
func withoutMetadata(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, nil)
}
