package leasehold

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// A Leadership is the lock of an elected leader. Release it to resign.
type Leadership struct{ *Lock }

// Campaign waits until this candidate wins the election, in the same way as [Client.Lock].
// Observers then see value, which has up to 4096 bytes.
func (c *Client) Campaign(ctx context.Context, name string, value []byte) (*Leadership, error) {
	lock, err := c.acquire(ctx, name, func(ctx context.Context, g gateway, t ticket) (*pb.Grant, *Error) {
		return invoke(ctx, g, pb.LocksClient.Campaign, &pb.CampaignRequest{
			Name: name, Value: value, Ttl: durationpb.New(c.ttl), Label: c.label, RequestId: t.id, Wait: t.wait,
		})
	})
	if err != nil {
		return nil, c.explain(ctx, err)
	}
	return &Leadership{lock}, nil
}

// Proclaim replaces the value that observers see. Make one call at a time. A call whose outcome
// is unknown is not retried, and may still take effect, even after a later call.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	if err := l.Err(); err != nil {
		return err
	}
	c, request := l.client, &pb.ProclaimRequest{Handle: l.grant().Handle, Value: value}
	limited, cancel := c.limit(ctx)
	defer cancel()
	again := func(err *Error) bool { return err.transient() && !err.OutcomeUnknown }
	err := c.retry(limited, again, func(g gateway) *Error {
		_, err := invoke(limited, g, pb.LocksClient.Proclaim, request)
		return err
	})
	if err != nil && err.kind == ErrLost {
		return l.end(err)
	}
	return c.explain(ctx, err).orNil()
}

// An Observation is the state of an election. If Leader is nil and Vacant is false, the state is
// unknown because of an outage, and the previous leader may still be at work.
type Observation struct {
	// Leader is the elected leader, if one is known.
	Leader *Holder
	// Vacant is true if it is certain that nobody leads.
	Vacant bool
}

// Observe calls f with the state of an election, and again after each change. It may skip leaders
// that are already gone. It reconnects and returns in the same way as [Client.Watch].
func (c *Client) Observe(ctx context.Context, name string, f func(Observation) error) error {
	var last proto.Message
	receive := func(m *pb.ObserveResponse) error {
		if proto.Equal(m, last) {
			return nil
		}
		last = proto.Clone(m)
		return f(Observation{Leader: m.Leader, Vacant: m.Leader == nil && !m.NoQuorum})
	}
	return follow(ctx, c, &pb.ObserveResponse{NoQuorum: true}, receive,
		func(ctx context.Context, g gateway) (grpc.ClientStream, error) {
			return g.Observe(ctx, &pb.ObserveRequest{Name: name})
		})
}
